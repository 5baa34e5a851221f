//! Turns values into text, byte for byte as Redis does.

use alloc::vec::Vec;

use super::{Excess, Node, Number, Shape, Step, Work};

/// The options of `JSON.GET`. Without them the text is compact.
#[derive(Clone, Copy, Default)]
pub(crate) struct Spacing<'a> {
    /// Repeated for each level, at the beginning of a line.
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    /// Follows a colon.
    pub space: &'a [u8],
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
        self.work.spend(1)?;
        match node {
            Node::Null => self.put(b"null"),
            Node::Boolean(true) => self.put(b"true"),
            Node::Boolean(false) => self.put(b"false"),
            Node::Number(Number::Integer(it)) => self.put(itoa::Buffer::new().format(it)),
            Node::Number(Number::Unsigned(it)) => self.put(itoa::Buffer::new().format(it)),
            Node::Number(Number::Float(it)) => self.put(ryu::Buffer::new().format(it)),
            Node::String(text) => self.string(text)?,
            Node::Array(items) | Node::Object(items) => {
                self.container(items.shape(), items.iter(), Self::value)?;
            }
        }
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
        let [open, close] = if shape == Shape::Array { *b"[]" } else { *b"{}" };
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
            (0..count).for_each(|_| self.put(text));
        }
        Ok(())
    }

    fn string(&mut self, mut text: &[u8]) -> Printed {
        self.work.spend_on_bytes(text.len())?;
        self.out.push(b'"');
        while let Some(at) = text.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
            self.put(&text[..at]);
            match text[at] {
                b'\x08' => self.put(b"\\b"),
                b'\x0c' => self.put(b"\\f"),
                b'\n' => self.put(b"\\n"),
                b'\r' => self.put(b"\\r"),
                b'\t' => self.put(b"\\t"),
                control @ ..b' ' => self.put(format!("\\u{control:04x}")),
                other => self.put([b'\\', other]),
            }
            self.work.pause_if_due(1);
            text = &text[at + 1..];
        }
        self.put(text);
        self.out.push(b'"');
        Ok(())
    }

    #[inline]
    fn put(&mut self, text: impl AsRef<[u8]>) {
        self.out.extend_from_slice(text.as_ref());
    }
}
