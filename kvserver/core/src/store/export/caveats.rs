//! Finds what only some of the servers that know an RDB file's format can load.

use alloc::vec::Vec;

use squall_rdb::Payload;

use super::ExportView;
use crate::host::io;
use crate::store::Pass;
use crate::store::types::stream::Id;
use crate::store::types::{Direction, Stream, Type};

/// A listpack item with a string of such a length has two encodings, and each server reads only
/// one (redis#15151, valkey#3601).
const DISPUTED_LENGTHS: [usize; 3] = [16_378, 2_097_146, 268_435_450];

#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Caveats {
    /// The libraries that use Valkey's name `server`. Redis does not start with them.
    pub valkey_libraries: Vec<Vec<u8>>,
    /// The streams with a string of a disputed length.
    pub disputed_streams: Vec<Vec<u8>>,
    /// The number of JSON documents, which need a module.
    pub documents: u64,
    /// The number of Bloom filters, which need the module of Redis.
    pub filters: u64,
}

impl ExportView {
    #[doc(hidden)]
    pub fn caveats(&self) -> io::Result<Caveats> {
        let dump = self.function_dump();
        let sources = Payload::new(&dump, u64::MAX).and_then(|payload| payload.functions());
        let sources = sources.map_err(io::Error::other)?;
        let of_valkey = sources.iter().filter(|source| uses_server(source));
        let valkey_libraries = of_valkey.map(|source| library_name(source).into()).collect();

        let (mut disputed_streams, pass) = (Vec::new(), Pass::default());
        for (_, record) in self.live_records().filter(|(_, it)| it.value_type() == Type::Stream) {
            let record = pass.load(record)?;
            let stream = self.open::<Stream>(&record)?;
            let mut fields =
                stream.range(Id::MIN..=Id::MAX, Direction::Forward).flat_map(|it| it.fields());
            if fields.any(|field| DISPUTED_LENGTHS.contains(&field.len())) {
                disputed_streams.push(record.key().into());
            }
        }
        let count =
            |wanted| self.live_records().filter(|(_, it)| it.value_type() == wanted).count();
        let (documents, filters) = (count(Type::Json) as u64, count(Type::Bloom) as u64);
        Ok(Caveats { valkey_libraries, disputed_streams, documents, filters })
    }
}

fn uses_server(source: &[u8]) -> bool {
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"_.".contains(byte);
    source
        .split(|byte| !is_in_name(byte))
        .any(|name| name.len() > 7 && name.starts_with(b"server."))
}

fn library_name(source: &[u8]) -> &[u8] {
    let mut words = source.split(u8::is_ascii_whitespace);
    words.find_map(|word| word.strip_prefix(b"name=")).unwrap_or_default()
}
