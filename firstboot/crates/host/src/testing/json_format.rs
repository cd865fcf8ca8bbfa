//! Says as which type the product reads a stored JSON file, for the test of the releases' files.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

#[derive(Clone, Copy)]
pub struct JsonFormat {
    /// The end of the file's path, in which one `*` may stand for a part of a name.
    pub pattern: &'static str,
    /// Reads the file's content, and returns what the product would write back.
    pub reread: fn(&[u8]) -> serde_json::Result<Value>,
}

pub const fn json_format<T: Serialize + DeserializeOwned>(pattern: &'static str) -> JsonFormat {
    JsonFormat {
        pattern,
        reread: |bytes| serde_json::to_value(serde_json::from_slice::<T>(bytes)?),
    }
}
