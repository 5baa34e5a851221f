//! The commands of HyperLogLogs: strings that estimate how many distinct elements were added.

mod estimate;
mod sketch;

use sketch::{Encoding, REGISTERS, Register, Sketch, Stored};

use crate::command::prelude::*;

fn stored<'a>(db: Reader<'a>, key: &[u8]) -> Parsed<Option<Stored<'a>>> {
    db.string(key)?.map(|record| Stored::parse(record.value_slice())).transpose()
}

fn union(db: Reader, keys: &[Bytes]) -> Parsed<Sketch> {
    offload_if(keys.len() * REGISTERS >= LONG_BYTES, || {
        let mut sketch = Sketch::new();
        for key in keys {
            if let Some(stored) = stored(db, key)? {
                sketch.merge(stored)?;
            }
        }
        Ok(sketch)
    })
}

fn save(db: &mut Writer, key: &[u8], sketch: &Sketch) {
    db.overwrite(key, "pfadd", &sketch.encode(db.read().setting(Setting::SparseBytesMax)));
}

/// `PFADD key [element ...]`
pub fn pfadd(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    Ok(move |db: &mut Writer| {
        let stored = stored(db.read(), key)?;
        let registers = args[2..].iter().map(|element| Register::of(element));
        // Most elements change nothing in a well-filled sketch, and then it need not be decoded.
        if stored.is_some_and(|stored| stored.is_dense_and_covers(registers.clone())) {
            return Ok(false.into());
        }
        db.store.work.add_bytes(stored.map_or(0, |stored| stored.body.len()));
        let mut sketch = union(db.read(), core::slice::from_ref(key))?;
        let raised = count_changes(registers, |register| sketch.raise(register));
        let is_changed = raised > 0 || stored.is_none();
        if is_changed {
            save(db, key, &sketch);
        }
        Ok(is_changed.into())
    })
}

/// `PFCOUNT key ...`
pub fn pfcount(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(union(db, &args[1..])?.count().into()))
}

/// `PFMERGE destination source ...`. The destination is a source, too.
pub fn pfmerge(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let sketch = union(db.read(), &args[1..])?;
        save(db, &args[1], &sketch);
        Ok(Frame::OK)
    })
}

/// `PFDEBUG <GETREG|ENCODING|TODENSE> key`
pub fn pfdebug(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[2];
    Ok(move |db: &mut Writer| {
        let absent = Frame::error("ERR The specified key does not exist");
        let encoding = stored(db.read(), key)?.ok_or(absent)?.encoding;
        let decode = |db: Reader| union(db, core::slice::from_ref(key));
        match &*keyword(&args[1]) {
            "ENCODING" => Ok(Frame::status(match encoding {
                Encoding::Dense => "dense",
                Encoding::Sparse => "sparse",
            })),
            "GETREG" => Ok(Frame::array(decode(db.read())?.registers.into_iter().map(u64::from))),
            "TODENSE" => {
                let dense = Sketch { encoding: Encoding::Dense, ..decode(db.read())? };
                save(db, key, &dense);
                Ok((encoding == Encoding::Sparse).into())
            }
            _ => Err(error!("ERR Unknown PFDEBUG subcommand '{}'", text(&args[1]))),
        }
    })
}

/// `PFSELFTEST` checks that both encodings keep the registers, and that estimates are within 5 %.
pub fn pfselftest(_: &[Bytes]) -> Parsed<impl Query> {
    const ELEMENTS: u64 = 1 << 16;
    /// Redis's default, which the test passes on its way.
    const SPARSE_BYTES_MAX: usize = 3000;
    Ok(|_: Reader| {
        let mut sketch = Sketch::new();
        for count in paced(1..=ELEMENTS) {
            sketch.raise(Register::of(&count.to_le_bytes()));
            if count.is_power_of_two() {
                let mut copy = Sketch::new();
                copy.merge(Stored::parse(&sketch.encode(SPARSE_BYTES_MAX))?)?;
                let is_close = copy.count().abs_diff(count) <= count / 20;
                ensure!(
                    copy.registers == sketch.registers && is_close,
                    "ERR TESTFAILED at {count} elements"
                );
            }
        }
        Ok(Frame::OK)
    })
}
