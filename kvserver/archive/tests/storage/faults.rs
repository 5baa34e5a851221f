//! What S3 and the network may do, and the test servers do not.

use std::io::Write;
use std::time::{Duration, SystemTime};

use squall_archive::bucket::BucketError;

use crate::mock::{Mock, Response, error, hang_up, ok, status};
use crate::{PART_BYTES, assert_refused, assert_unavailable, get, list, put};

fn page(keys: &[&str], more: &str) -> Response {
    let object =
        |key| format!("<Contents><Key>{key}</Key><Size>{}</Size></Contents>", PART_BYTES + 1);
    let objects: String = keys.iter().map(object).collect();
    ok(&format!("<ListBucketResult>{objects}{more}</ListBucketResult>"))
}

fn next(token: &str) -> String {
    format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>")
}

fn initiated() -> Response {
    ok("<InitiateMultipartUploadResult><UploadId>U+1</UploadId></InitiateMultipartUploadResult>")
}

/// Uploads two parts, and returns the result and the requests after the parts.
fn complete(responses: &[Response]) -> (Result<(), BucketError>, Vec<String>) {
    let mock = Mock::new([&[initiated(), ok(""), ok("")], responses].concat());
    let result = put(&*mock.bucket(), "log/1", &vec![0; PART_BYTES + 1]);
    (result, mock.requests().split_off(3))
}

#[test]
fn passing_failures_are_repeated_with_the_same_body() {
    for failure in [
        error(503, "SlowDown", ""),
        error(500, "InternalError", ""),
        error(400, "RequestTimeout", ""),
        error(400, "BadDigest", ""),
        status(429, ""),
        status(502, "<html>Bad Gateway<br></html>").header("content-type", "text/html"),
        hang_up(),
    ] {
        let mock = Mock::new([failure, ok("")]);
        put(&*mock.bucket(), "log/1", b"data").unwrap();
        let requests = mock.requests();
        assert_eq!(requests.len(), 2);
        assert!(requests[1].starts_with("PUT /b/p/log/1?") && requests[1].ends_with("\ndata"));
        assert!(requests[1].contains("content-md5: jXd/OF09/siBXSD3SWAm3A=="));
    }
}

#[test]
fn repetitions_end() {
    let mock = Mock::new([]);
    assert_unavailable(list(&*mock.open("p", "300ms"), "log"), "s3://b/p/log/");
    assert!(mock.requests().len() < 10, "the delays grow");
    let mock = Mock::new(vec![hang_up().then_stall(); 9]);
    assert_unavailable(get(&*mock.open("p", "100ms"), "log/1"), "timeout");
}

#[test]
fn lasting_failures_are_explained_at_once() {
    let web_page = status(200, "<!doctype html><p>Log in").header("content-type", "text/html");
    for (response, text) in [
        (error(403, "AccessDenied", "Access Denied"), "403 AccessDenied: Access Denied"),
        (error(400, "ExpiredToken", ""), "renew the temporary keys"),
        (error(404, "NoSuchBucket", ""), "create the bucket"),
        (status(404, "no such page"), "check the endpoint"),
        (status(302, "").header("location", "http://127.0.0.1:1/"), "check the endpoint"),
        (web_page, "an S3 service?"),
        (status(200, "<ListAllMyBucketsResult/>"), "an S3 service?"),
    ] {
        let mock = Mock::new(vec![response; 3]);
        assert_refused(list(&*mock.bucket(), "log"), text);
        assert_refused(put(&*mock.bucket(), "log/1", b""), text);
        // The third looks whether a locked bucket has the object already.
        assert_eq!(mock.requests().len(), 3);
    }
}

#[test]
fn signature_follows_the_clock_of_the_service() {
    for (date, code, stamp) in [
        ("Mon, 01 Jan 2001 12:00:30 GMT", "RequestTimeTooSkewed", "X-Amz-Date=20010101T12"),
        ("Fri, 01 Jan 2100 12:00:30 GMT", "AccessDenied", "X-Amz-Date=21000101T12"),
    ] {
        let refusal = error(403, code, "Request has expired").header("date", date);
        let mock = Mock::new([refusal, ok(""), ok("")]);
        let bucket = mock.bucket();
        put(&*bucket, "log/1", b"").unwrap();
        bucket.delete("log/1").unwrap();
        let is_corrected: Vec<_> = mock.requests().iter().map(|r| r.contains(stamp)).collect();
        assert_eq!(is_corrected, [false, true, true]);
    }
}

#[test]
fn signature_follows_the_region_of_the_bucket() {
    let moved = error(301, "PermanentRedirect", "").header("x-amz-bucket-region", "r2");
    let malformed =
        "<Error><Code>AuthorizationQueryParametersError</Code><Region>r2</Region></Error>";
    for response in [moved.clone(), status(400, malformed)] {
        let mock = Mock::new([response, ok("data")]);
        assert_eq!(get(&*mock.bucket(), "log/1").unwrap(), b"data");
        assert!(mock.requests()[1].contains("%2Fr2%2Fs3"));
    }
    assert_refused(get(&*Mock::new([moved.clone(), moved]).bucket(), "log/1"), "the region");
}

#[test]
fn rotated_keys_are_used_and_a_half_written_file_is_not() {
    let mock = Mock::new(vec![ok(""); 2]);
    let bucket = mock.bucket();
    mock.write_credentials("aws_access_key_id=NEXT\naws_secret_access_key=S\naws_session_token=T");
    bucket.delete("log/1").unwrap();
    mock.write_credentials("aws_access_key_id=HALF");
    bucket.delete("log/1").unwrap();
    assert!(mock.requests().iter().all(|r| r.contains("=NEXT%2F") && r.contains("Token=T&")));
}

#[test]
fn listing_continues_after_empty_and_cut_pages() {
    let second = page(&["a+b%2B%2Flog%2F2", "a%20b%2B/log/3"], &next("t2"));
    let mock = Mock::new([
        page(&["a b+/log/", "a b+/log/1"], &next("t+/=&amp;")),
        page(&[], &next("t1")),
        second.clone().without_last(30),
        second,
        page(&["a b+/log/4", "a b+/log/4 (copy)"], "<IsTruncated>false</IsTruncated>"),
    ]);
    let expected = [1, 2, 3, 4].map(|number| format!("log/{number} {}", PART_BYTES + 1));
    assert_eq!(list(&*mock.open("a b+", "10s"), "log").unwrap(), expected);
    let requests = mock.requests();
    assert!(requests[1].contains("continuation-token=t%2B%2F%3D%26&"));
    assert!(requests[3].contains("continuation-token=t1&"));
}

#[test]
fn doubtful_listing_is_an_error() {
    for (pages, text) in [
        (vec![page(&["p/log/1"], "<IsTruncated>true</IsTruncated>")], "no next page"),
        (vec![page(&[], &next("t")); 2], "no next page"),
        (vec![page(&["q/log/1"], "")], "no valid ListBucketResult"),
    ] {
        assert_refused(list(&*Mock::new(pages).bucket(), "log"), text);
    }
}

#[test]
fn download_resumes_where_it_broke() {
    let rest =
        |text, range| status(206, text).header("etag", "\"e\"").header("content-range", range);
    let mock = Mock::new([
        ok("0123456789").without_last(8),
        error(503, "SlowDown", ""),
        rest("23456789", "bytes 2-9/10").without_last(5).then_stall(),
        ok("0123456789").without_last(2),
        rest("89", "bytes 8-9/10"),
    ]);
    assert_eq!(get(&*mock.open("p", "2s"), "log/1").unwrap(), b"0123456789");
    for (request, start) in mock.requests()[1..].iter().zip([2, 2, 5, 8]) {
        assert!(request.contains(&format!("range: bytes={start}-\r")), "{request}");
    }

    let resumed =
        |response| get(&*Mock::new([ok("0123").without_last(2), response]).bucket(), "log/1");
    assert_refused(resumed(status(200, "abcd").header("etag", "other")), "replaced");
    assert_refused(resumed(rest("3", "bytes 3-3/4")), "wrong range");
    assert!(matches!(resumed(error(404, "NoSuchKey", "")), Err(BucketError::Missing { .. })));
}

#[test]
fn completion_is_repeated_after_an_error_with_status_200() {
    let done = ok("\n\n<CompleteMultipartUploadResult/>");
    let (result, requests) = complete(&[error(200, "InternalError", ""), ok("  \n"), done]);
    result.unwrap();
    assert_eq!(requests.len(), 3);
    assert!(requests[2].contains("<PartNumber>2</PartNumber><ETag>\"e\"</ETag>"));

    let (result, requests) =
        complete(&[error(200, "InvalidPart", ""), page(&[], ""), status(204, "")]);
    assert_refused(result, "InvalidPart");
    assert!(
        requests[2].starts_with("DELETE /b/p/log/1?") && requests[2].contains("uploadId=U%2B1")
    );
}

#[test]
fn lost_response_of_a_completion_is_settled_by_a_listing() {
    let gone = error(404, "NoSuchUpload", "");
    complete(&[hang_up(), gone.clone(), page(&["p/log/1"], "")]).0.unwrap();
    assert_unavailable(complete(&[gone, page(&["p/log/10"], "")]).0, "NoSuchUpload");
}

#[test]
fn upload_that_lost_a_part_is_aborted() {
    let mock = Mock::new([initiated(), error(403, "AccessDenied", ""), status(204, "")]);
    let bucket = mock.bucket();
    let mut upload = bucket.create("log/1", 0).unwrap();
    upload.write_all(&vec![0; PART_BYTES + 1]).unwrap_err();
    assert_unavailable(upload.finish(), "an earlier write failed");
    assert!(matches!(&mock.requests()[..], [_, _, abort] if abort.starts_with("DELETE")));
}

#[test]
fn object_that_cannot_fit_is_refused_before_any_request() {
    let mock = Mock::new([]);
    assert_refused(mock.bucket().create("log/1", 400 << 30), "400 GiB exceed");
    assert!(mock.requests().is_empty());
}

#[test]
fn abandoned_uploads_are_found_on_every_page_by_the_clock_of_the_service() {
    let uploads = |uploads: &[(&str, u32)], more: &str| {
        let upload = |(key, hour): &(&str, u32)| {
            let time = format!("<Initiated>1970-01-01T0{hour}:00:00.000Z</Initiated>");
            format!("<Upload><Key>{key}</Key><UploadId>U{hour}</UploadId>{time}</Upload>")
        };
        let uploads: String = uploads.iter().map(upload).collect();
        ok(&format!("<ListMultipartUploadsResult>{uploads}{more}</ListMultipartUploadsResult>"))
            .header("date", &httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + HOUR * 9))
    };
    const HOUR: Duration = Duration::from_secs(3600);
    let more = "<IsTruncated>true</IsTruncated><NextKeyMarker>p/log/2</NextKeyMarker>\
        <NextUploadIdMarker>U8</NextUploadIdMarker>";
    let mock = Mock::new([
        uploads(&[("p/log/1", 1), ("p/log/2", 8)], more),
        error(404, "NoSuchUpload", ""),
        uploads(&[("p/log/2", 2), ("p/log/nested/3", 3)], ""),
        status(204, ""),
    ]);
    mock.bucket().remove_abandoned("log", HOUR * 2).unwrap();
    let [_, first, page, second] = &mock.requests()[..] else { panic!("four requests") };
    assert!(first.starts_with("DELETE /b/p/log/1?") && first.contains("uploadId=U1"));
    assert!(page.contains("key-marker=p%2Flog%2F2") && page.contains("upload-id-marker=U8"));
    assert!(second.starts_with("DELETE /b/p/log/2?") && second.contains("uploadId=U2"));
}

#[test]
fn refusal_to_replace_an_object_counts_as_stored_if_it_is_there() {
    let listed = |bytes| {
        let object = format!("<Contents><Key>p/log/1</Key><Size>{bytes}</Size></Contents>");
        ok(&format!("<ListBucketResult>{object}</ListBucketResult>"))
    };
    let locked = || error(409, "ObjectLockedByBucketPolicy", "");
    put(&*Mock::new([hang_up(), locked(), listed(4)]).bucket(), "log/1", b"data").unwrap();
    assert_refused(put(&*Mock::new([locked(), listed(3)]).bucket(), "log/1", b"data"), "Locked");
}

#[test]
fn encryption_and_storage_class_go_with_each_new_object() {
    let mock =
        Mock::new([ok(""), initiated(), ok(""), ok(""), ok("<CompleteMultipartUploadResult/>")]);
    let bucket = mock.open("p", "10s&kms-key=alias/backup&storage-class=standard-ia");
    put(&*bucket, "log/1", b"data").unwrap();
    put(&*bucket, "log/2", &vec![0; PART_BYTES + 1]).unwrap();
    let headers = [
        "x-amz-server-side-encryption: aws:kms",
        "x-amz-server-side-encryption-aws-kms-key-id: alias/backup",
        "x-amz-storage-class: STANDARD_IA",
    ];
    let count = |request: &String| headers.iter().filter(|it| request.contains(*it)).count();
    assert_eq!(Vec::from_iter(mock.requests().iter().map(count)), [3, 3, 0, 0, 0]);
}
