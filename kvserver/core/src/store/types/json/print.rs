//! Turns values into text, byte for byte as Redis does.

use alloc::vec::Vec;

use super::encoding::packed_items;
use super::{Excess, Items, Node, Number, Shape, Step, Work};

/// About the size of a value with its name.
const PACKED_BYTES_PER_STEP: usize = 8;
/// Other fibers may run between two such pieces of a string.
const STRING_PIECE_BYTES: usize = 64 << 10;

/// The options of `JSON.GET`. Without them the text is compact.
#[derive(Clone, Copy, Default)]
pub(crate) struct Spacing<'a> {
    /// Repeated for each level, at the beginning of a line.
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    /// Follows a colon.
    pub space: &'a [u8],
}

impl Spacing<'_> {
    fn is_compact(&self) -> bool {
        self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty()
    }
}

pub(crate) struct Printer<'a> {
    out: Vec<u8>,
    spacing: Spacing<'a>,
    /// The number of open arrays and objects.
    level: usize,
    work: &'a mut Work,
}

type Printed = Result<(), Excess>;

impl<'a> Printer<'a> {
    pub fn new(spacing: Spacing<'a>, work: &'a mut Work) -> Self {
        Self { out: Vec::with_capacity(128), spacing, level: 0, work }
    }

    /// Returns the compact text of one value.
    pub fn compact(node: Node, work: &mut Work) -> Result<Vec<u8>, Excess> {
        let mut printer = Printer::new(Spacing::default(), work);
        printer.value(node)?;
        printer.finish()
    }

    pub fn finish(self) -> Result<Vec<u8>, Excess> {
        self.work.count_output(self.out.len())?;
        Ok(self.out)
    }

    pub fn value(&mut self, node: Node) -> Printed {
        match node {
            Node::Array(items) | Node::Object(items) => match items {
                Items::Packed(_, packed) if self.spacing.is_compact() => {
                    self.work.spend(1 + packed.len() / PACKED_BYTES_PER_STEP)?;
                }
                _ => return self.container(items.shape(), items.iter(), Self::value),
            },
            Node::String(text) => return self.string(text),
            _ => self.work.spend(1)?,
        }
        put_compact(&mut self.out, node);
        Ok(())
    }

    /// Prints values as an array.
    pub fn array(&mut self, nodes: &[Node]) -> Printed {
        let items = nodes.iter().enumerate().map(|(index, node)| (Step::Index(index), *node));
        self.container(Shape::Array, items, Self::value)
    }

    /// Prints an array or object, and each of its items with `print`.
    pub fn container<'s, T>(
        &mut self,
        shape: Shape,
        items: impl Iterator<Item = (Step<'s>, T)>,
        print: impl Fn(&mut Self, T) -> Printed,
    ) -> Printed {
        let [open, close] = brackets(shape);
        self.work.spend(1)?;
        self.out.push(open);
        self.level += 1;
        let mut is_empty = true;
        for (step, item) in items {
            if !is_empty {
                self.out.push(b',');
            }
            is_empty = false;
            self.begin_line()?;
            if let Step::Name(name) = step {
                self.string(name)?;
                self.out.push(b':');
                self.space(self.spacing.space, 1)?;
            }
            print(self, item)?;
        }
        self.level -= 1;
        if !is_empty {
            self.begin_line()?;
        }
        self.out.push(close);
        Ok(())
    }

    #[inline]
    fn begin_line(&mut self) -> Printed {
        self.work.check_output(self.out.len())?;
        self.space(self.spacing.newline, 1)?;
        self.space(self.spacing.indent, self.level)
    }

    #[inline]
    fn space(&mut self, text: &[u8], count: usize) -> Printed {
        if !text.is_empty() {
            self.work.check_output(self.out.len() + text.len() * count)?;
            self.work.spend_on_bytes(text.len() * count)?;
            (0..count).for_each(|_| self.out.extend_from_slice(text));
        }
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Printed {
        self.work.spend(1)?;
        self.out.push(b'"');
        for piece in text.chunks(STRING_PIECE_BYTES) {
            self.work.spend_on_bytes(piece.len())?;
            put_escaped(&mut self.out, piece);
        }
        self.out.push(b'"');
        Ok(())
    }
}

/// Prints a scalar or a packed value. Most of a document is those, so this loop has no checks.
fn put_compact(out: &mut Vec<u8>, node: Node) {
    let put_string = |out: &mut Vec<u8>, text| {
        out.push(b'"');
        put_escaped(out, text);
        out.push(b'"');
    };
    match node {
        Node::Null => out.extend_from_slice(b"null"),
        Node::Boolean(true) => out.extend_from_slice(b"true"),
        Node::Boolean(false) => out.extend_from_slice(b"false"),
        Node::Number(number) => put_number(out, number),
        Node::String(text) => put_string(out, text),
        Node::Array(items) | Node::Object(items) => {
            let Items::Packed(shape, packed) = items else { unreachable!("its items are packed") };
            let [open, close] = brackets(shape);
            out.push(open);
            for (name, encoded) in packed_items(shape, packed) {
                if shape == Shape::Object {
                    put_string(out, name);
                    out.push(b':');
                }
                match Node::of_encoded(encoded) {
                    Node::String(text) => put_string(out, text),
                    other => put_compact(out, other),
                }
                out.push(b',');
            }
            out.pop_if(|last| *last == b',');
            out.push(close);
        }
    }
}

fn brackets(shape: Shape) -> [u8; 2] {
    if shape == Shape::Array { *b"[]" } else { *b"{}" }
}

#[inline(never)] // Its buffers would deepen each level of `put_compact`.
fn put_number(out: &mut Vec<u8>, number: Number) {
    let mut put = |text: &str| out.extend_from_slice(text.as_bytes());
    match number {
        Number::Integer(integer) => put(itoa::Buffer::new().format(integer)),
        Number::Unsigned(integer) => put(itoa::Buffer::new().format(integer)),
        Number::Float(float) => put(ryu::Buffer::new().format_finite(float)),
    }
}

/// Whether a byte of a string needs an escape.
static IS_SPECIAL: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0);
    while byte <= b'\\' {
        table[byte as usize] = matches!(byte, ..b' ' | b'"' | b'\\');
        byte += 1;
    }
    table
};

#[inline]
fn put_escaped(out: &mut Vec<u8>, text: &[u8]) {
    // A loop without branches is faster than one that stops at the first such byte.
    if text.iter().fold(false, |any, byte| any | IS_SPECIAL[usize::from(*byte)]) {
        put_with_escapes(out, text);
    } else {
        out.extend_from_slice(text);
    }
}

#[inline(never)]
fn put_with_escapes(out: &mut Vec<u8>, text: &[u8]) {
    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
    for byte in text.iter().copied() {
        match byte {
            b'"' | b'\\' => out.extend([b'\\', byte]),
            b'\x08' => out.extend(b"\\b"),
            b'\x0c' => out.extend(b"\\f"),
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            ..b' ' => out.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 0xf)]),
            _ => out.push(byte),
        }
    }
}
