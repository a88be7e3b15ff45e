//! The headers of HTTP/2 (HPACK, RFC 7541), as far as gRPC needs them.
//!
//! There is no table of earlier headers: dlock adds nothing to the server's, and allows the server none.

/// The number of entries in the static table.
const STATIC_ENTRIES: usize = 61;

/// The first entry of the static table for `:status`, and the values of the entries from there on.
const FIRST_STATUS: usize = 8;
const STATUSES: [&str; 7] = ["200", "204", "206", "304", "400", "404", "500"];

/// The symbols of the Huffman code, in the order of their codes: the length of a code in bits, and the symbols that have
/// codes of this length (RFC 7541, appendix B).
///
/// These are the printable characters of ASCII. dlock needs no value that has others.
const HUFFMAN_CODE: [(u32, &[u8]); 11] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    // The first code of this length means NUL, which no header contains.
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\\"),
];

/// The length of the longest of these codes.
const MAX_CODE: u32 = 19;

/// Appends a header whose name is in the static table.
pub(in crate::store) fn put_known(name: usize, value: &str, block: &mut Vec<u8>) {
    put_number(0, 4, name, block);
    put_text(value, block);
}

/// Appends a header with any name. No proxy may remember its value.
pub(in crate::store) fn put(name: &str, value: &str, block: &mut Vec<u8>) {
    block.push(0x10);
    put_text(name, block);
    put_text(value, block);
}

/// Appends a header whose name and value are both in the static table.
pub(in crate::store) fn put_entry(index: usize, block: &mut Vec<u8>) {
    put_number(0x80, 7, index, block);
}

fn put_text(text: &str, block: &mut Vec<u8>) {
    put_number(0, 7, text.len(), block);
    block.extend(text.as_bytes());
}

/// Appends a number whose first `bits` share a byte with `flags`.
fn put_number(flags: u8, bits: u32, number: usize, block: &mut Vec<u8>) {
    let most = (1_usize << bits) - 1;
    let byte = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
    if number < most {
        return block.push(flags | byte(number));
    }
    block.push(flags | byte(most));
    let mut rest = number - most;
    while rest >= 0x80 {
        block.push(0x80 | byte(rest & 0x7f));
        rest >>= 7;
    }
    block.push(byte(rest));
}

/// Reads all headers of a block. Names and values that dlock does not need may be empty.
///
/// Returns `None` if the block is malformed.
pub(in crate::store) fn decode(mut block: &[u8]) -> Option<Vec<(String, String)>> {
    let mut headers = Vec::new();
    while let Some(first) = block.first() {
        match first {
            0x80.. => {
                let index = take_number(7, &mut block)?;
                let status = index.checked_sub(FIRST_STATUS).and_then(|index| STATUSES.get(index));
                headers.push((known_name(index)?.to_owned(), status.copied().unwrap_or_default().to_owned()));
            }
            // The server changes the size of its table, which is empty.
            0x20..0x40 => drop(take_number(5, &mut block)?),
            _ => {
                let bits = if *first >= 0x40 { 6 } else { 4 };
                let name = match take_number(bits, &mut block)? {
                    0 => take_text(&mut block)?,
                    index => known_name(index)?.to_owned(),
                };
                headers.push((name, take_text(&mut block)?));
            }
        }
    }
    Some(headers)
}

/// Returns the name of an entry of the static table if dlock needs it.
fn known_name(index: usize) -> Option<&'static str> {
    match index {
        FIRST_STATUS..=14 => Some(":status"),
        33 => Some("date"),
        1..=STATIC_ENTRIES => Some(""),
        _ => None,
    }
}

fn take_number(bits: u32, block: &mut &[u8]) -> Option<usize> {
    let (first, mut rest) = block.split_first()?;
    let most = (1_usize << bits) - 1;
    let mut number = usize::from(*first) & most;
    if number == most {
        for shift in (0..=21).step_by(7) {
            let (next, others) = rest.split_first()?;
            rest = others;
            number += usize::from(next & 0x7f) << shift;
            if next & 0x80 == 0 {
                *block = rest;
                return Some(number);
            }
        }
        return None;
    }
    *block = rest;
    Some(number)
}

fn take_text(block: &mut &[u8]) -> Option<String> {
    let is_compressed = block.first()? & 0x80 != 0;
    let length = take_number(7, block)?;
    let (text, rest) = block.split_at_checked(length)?;
    *block = rest;
    let bytes = if is_compressed { expand(text).unwrap_or_default() } else { text.to_vec() };
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Decodes the Huffman code.
fn expand(text: &[u8]) -> Option<Vec<u8>> {
    let mut expanded = Vec::with_capacity(text.len() * 2);
    let (mut code, mut length) = (0_usize, 0);
    for bit in text.iter().flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1)) {
        code = code << 1 | usize::from(bit);
        length += 1;
        if let Some(symbol) = symbol(code, length) {
            expanded.push(symbol);
            (code, length) = (0, 0);
        } else if length == MAX_CODE {
            return None;
        }
    }
    // The last byte is filled up with ones.
    (length < 8 && code + 1 == 1 << length).then_some(expanded)
}

/// Returns the symbol with this code, if there is one. The codes of each length follow on those of the length before.
fn symbol(code: usize, length: u32) -> Option<u8> {
    let (mut first, mut before) = (0, 0);
    for (bits, symbols) in HUFFMAN_CODE {
        first <<= bits - before;
        if bits == length {
            return symbols.get(code.checked_sub(first)?).copied();
        }
        (first, before) = (first + symbols.len(), bits);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{decode, expand, put, put_entry, put_known, put_number, take_number};

    fn bytes(hex: &str) -> Vec<u8> {
        hex.as_bytes()
            .chunks(2)
            .map(|pair| u8::from_str_radix(&String::from_utf8_lossy(pair), 16).expect("hex"))
            .collect()
    }

    fn headers(block: &[u8]) -> Vec<(String, String)> {
        decode(block).expect("valid headers")
    }

    /// The values are from appendix C of the RFC.
    #[test]
    fn compressed_values_are_read() {
        for (code, value) in [
            ("f1e3c2e5f23a6ba0ab90f4ff", "www.example.com"),
            ("a8eb10649cbf", "no-cache"),
            ("25a849e95bb8e8b4bf", "custom-value"),
            ("d07abe941054d444a8200595040b8166e082a62d1bff", "Mon, 21 Oct 2013 20:13:21 GMT"),
            ("9d29ad171863c78f0b97c8e9ae82ae43d3", "https://www.example.com"),
        ] {
            let block = [&[0x0f, 0x12, 0x80 | u8::try_from(code.len() / 2).expect("short")], &bytes(code)[..]].concat();
            assert_eq!(headers(&block), [("date".to_owned(), value.to_owned())]);
        }
        // A code that ends with zeros is not complete, and there is no code of 30 ones.
        assert_eq!(expand(&[0b0001_1000]), None);
        assert_eq!(expand(&[0xff, 0xff, 0xff, 0xff]), None);
    }

    #[test]
    fn headers_are_read_as_they_were_written() {
        let mut block = Vec::new();
        put_entry(8, &mut block);
        put_known(33, "now", &mut block);
        let long = "x".repeat(5000);
        put("grpc-message", &long, &mut block);
        let expected = [(":status", "200"), ("date", "now"), ("grpc-message", &long)];
        assert_eq!(headers(&block), expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for number in [0, 9, 30, 31, 32, 127, 128, 1337, 1 << 20] {
            let mut block = Vec::new();
            put_number(0xe0, 5, number, &mut block);
            assert_eq!(take_number(5, &mut &block[..]), Some(number));
        }
        let mut block = Vec::new();
        put_number(0, 5, 1337, &mut block);
        assert_eq!(block, [0x1f, 0x9a, 0x0a], "the example of the RFC");
        crate::damaged_input::check(&[&block, &[0x88, 0x20, 0x0f, 0x12, 0x83, 0x9d, 0x29, 0xad]], |input| {
            drop(decode(input));
        });
    }
}
