//! Forms the commands for one key. They are those of Redis 7.0, unless a value needs later ones.

use alloc::string::ToString;
use alloc::vec::Vec;

use crate::host::io;

/// A command with many elements ends at either size.
const COMMAND_BYTES: usize = 64 << 10;
const COMMAND_WORDS: usize = 1024;

/// Receives the words of each command.
pub type Output<'a> = &'a mut dyn FnMut(&[&[u8]]) -> io::Result<()>;

pub(super) struct KeyCommands<'a> {
    pub key: &'a [u8],
    pub out: Output<'a>,
}

pub(super) fn word(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}

impl KeyCommands<'_> {
    /// Sends a command whose key follows `name`, which may have two words.
    pub fn send(&mut self, name: &str, arguments: &[&[u8]]) -> io::Result<()> {
        let name = name.split(' ').map(str::as_bytes);
        (self.out)(&Vec::from_iter(name.chain([self.key]).chain(arguments.iter().copied())))
    }

    /// Sends as few commands as the items need, each with `first` before them. None without items.
    pub fn send_all<W: AsRef<[u8]>, const N: usize>(
        &mut self,
        name: &str,
        first: &[&[u8]],
        items: impl IntoIterator<Item = [W; N]>,
    ) -> io::Result<()> {
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            let mut words: Vec<W> = Vec::new();
            let mut bytes = 0;
            while bytes < COMMAND_BYTES
                && words.len() < COMMAND_WORDS
                && let Some(item) = items.next()
            {
                bytes += item.iter().map(|word| word.as_ref().len()).sum::<usize>();
                words.extend(item);
            }
            let arguments = first.iter().copied().chain(words.iter().map(W::as_ref));
            self.send(name, &Vec::from_iter(arguments))?;
        }
        Ok(())
    }

    pub fn delete(&mut self) -> io::Result<()> {
        self.send("UNLINK", &[])
    }
}
