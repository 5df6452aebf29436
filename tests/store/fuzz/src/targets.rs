//! The decoders, with samples and memory limits.
//!
//! Not here: single fields of messages, which the decoders' own tests check.

mod client;
mod custom;
mod file;
mod kubernetes;
mod replicated;

/// The result of decoding an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Refused,
    Taken,
    /// Accepted, and encoded again.
    Encoded(Vec<u8>),
}

/// A function to test.
#[derive(Clone, Copy)]
pub enum Decoder {
    /// Returns whether it accepted the input.
    Judges(fn(&[u8]) -> bool),
    /// Returns the encoded result if it accepted the input.
    Encodes(fn(&[u8]) -> Option<Vec<u8>>),
}

impl Decoder {
    pub(crate) fn read(self, input: &[u8]) -> Verdict {
        match self {
            Decoder::Judges(decode) => match decode(input) {
                true => Verdict::Taken,
                false => Verdict::Refused,
            },
            Decoder::Encodes(decode) => decode(input).map_or(Verdict::Refused, Verdict::Encoded),
        }
    }
}

/// A decoder with its samples and limits.
#[derive(Clone)]
pub struct Target {
    pub name: &'static str,
    /// Valid inputs.
    pub samples: fn() -> Vec<Vec<u8>>,
    pub decoder: Decoder,
    /// Corrects checksums after a mutation, so that the decoder reads beyond them.
    pub repair: Option<fn(&mut Vec<u8>)>,
    /// Whether inputs are text.
    pub is_text: bool,
    /// Allowed memory for every input, in bytes, at any time.
    pub allocation_bytes: usize,
    /// Additional allowed memory per byte of the input. This includes error texts, and the result that `check` encodes
    /// again.
    pub allocation_factor: usize,
}

impl Default for Target {
    fn default() -> Target {
        Target {
            name: "",
            samples: Vec::new,
            decoder: Decoder::Judges(|_| false),
            repair: None,
            is_text: false,
            allocation_bytes: 64 << 10,
            allocation_factor: 16,
        }
    }
}

/// Every decoder.
pub fn all() -> Vec<Target> {
    [replicated::targets(), client::targets(), file::targets(), kubernetes::targets(), custom::targets()]
        .concat()
}

/// Inputs that once caused a failure, with their targets.
pub fn found_before() -> Vec<(&'static str, Vec<u8>)> {
    vec![]
}
