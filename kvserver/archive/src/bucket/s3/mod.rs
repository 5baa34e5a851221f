//! A bucket in Amazon S3 or a compatible service: `s3://bucket/prefix`.
//!
//! rusty-s3 builds and signs the URLs, and ureq sends them. Requests go only to the endpoint, or to
//! the proxy in the environment: none asks a metadata service, and none follows a redirect.

mod address;
mod client;
mod credentials;
mod download;
mod failure;
mod listing;
mod proxy;
mod upload;
mod xml;

use std::io::Read;
use std::path::Path;
use std::time::Duration;
use std::{env, fmt};

use rusty_s3::Method;

use super::{Bucket, BucketError, Upload, check_folder, check_name, is_name_part, order};
use crate::text;
use client::{Client, Request};
use download::Download;
use failure::{Failure, Kind};
use upload::PartedUpload;

/// Returns a variable, unless it is absent or empty.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) struct S3 {
    client: Client,
    buffer: order::Buffer,
}

impl S3 {
    /// Parses what follows `s3:`.
    pub(super) fn parse(rest: &str, credentials_file: Option<&Path>) -> Result<Self, BucketError> {
        // A secret from a file often ends with a newline. Docker and kubectl also keep its quotes.
        let environment = |name: &str| {
            Some(text::unquote(&env::var(name).ok()?).to_owned()).filter(|value| !value.is_empty())
        };
        let client = Client::new(rest, credentials_file, &environment)?;
        Ok(Self { client, buffer: order::Buffer::default() })
    }

    fn key(&self, name: &str) -> Result<String, BucketError> {
        check_name(name)?;
        Ok(format!("{}{name}", self.client.address.prefix))
    }

    fn prefix(&self, folder: &str) -> Result<String, BucketError> {
        check_folder(folder)?;
        Ok(format!("{}{folder}/", self.client.address.prefix))
    }

    fn error(
        &self,
        action: &'static str,
        key: &str,
    ) -> impl FnOnce(Failure) -> BucketError + use<> {
        let object = self.client.address.describe(key);
        move |failure| failure.into_error(action, object)
    }
}

impl fmt::Display for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.client.address.fmt(f)
    }
}

impl Bucket for S3 {
    fn list(&self, folder: &str, visit: &mut dyn FnMut(&str, u64)) -> Result<(), BucketError> {
        let prefix = self.prefix(folder)?;
        let scan =
            |found: &mut dyn FnMut(&str, u64)| listing::objects(&self.client, &prefix, found);
        let visit = |file: &str, bytes| {
            if is_name_part(file) {
                visit(&format!("{folder}/{file}"), bytes);
            }
        };
        order::ascending(&self.buffer, scan, visit).map_err(self.error("list", &prefix))
    }

    fn open(&self, name: &str) -> Result<Box<dyn Read + '_>, BucketError> {
        let key = self.key(name)?;
        let error = self.error("read", &key);
        Ok(Box::new(Download::start(&self.client, key).map_err(error)?))
    }

    fn create(&self, name: &str, bytes_hint: u64) -> Result<Box<dyn Upload + '_>, BucketError> {
        let key = self.key(name)?;
        let error = self.error("write", &key);
        Ok(Box::new(PartedUpload::new(&self.client, key, bytes_hint).map_err(error)?))
    }

    fn delete(&self, name: &str) -> Result<(), BucketError> {
        let key = self.key(name)?;
        match self.client.send(&Request::new(Method::Delete, &key, &[]), Ok) {
            Ok(_) | Err(Failure { kind: Kind::NoSuchKey, .. }) => Ok(()),
            Err(failure) => Err(self.error("delete", &key)(failure)),
        }
    }

    fn remove_abandoned(&self, folder: &str, age_min: Duration) -> Result<(), BucketError> {
        let prefix = self.prefix(folder)?;
        listing::abort_uploads(&self.client, &prefix, is_name_part, age_min)
            .map_err(self.error("clean", &prefix))
    }
}
