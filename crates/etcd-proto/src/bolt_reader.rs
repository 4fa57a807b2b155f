//! Reads a little-endian bbolt file, one page at a time. It trusts no length or page number.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;

use crate::bolt::{HEADER, Kind, MAGIC, META_END, VERSION, fnv1a};

/// Far deeper than any real tree.
const DEPTH_MAX: usize = 32;

/// All corruption is reported as `InvalidData`.
pub(crate) fn corrupt(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

fn part(bytes: &Bytes, at: usize, len: usize) -> io::Result<Bytes> {
    let end = at.checked_add(len).filter(|end| *end <= bytes.len());
    end.map(|end| bytes.slice(at..end)).ok_or_else(|| corrupt("an element exceeds its page"))
}

fn number(bytes: &Bytes, at: usize, len: usize) -> io::Result<u64> {
    Ok(part(bytes, at, len)?.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn size(bytes: &Bytes, at: usize, len: usize) -> io::Result<usize> {
    number(bytes, at, len)?.try_into().map_err(corrupt)
}

#[derive(Debug)]
pub(crate) struct Reader<R> {
    input: R,
    page_size: u64,
    pages: u64,
    root: u64,
}

impl<R: Read + Seek> Reader<R> {
    pub(crate) fn open(mut input: R) -> io::Result<Self> {
        let len = input.seek(SeekFrom::End(0))?;
        let mut reader = Self { input, page_size: 0, pages: 0, root: 0 };
        let first = reader.meta(0)?;
        reader.page_size = number(&first, 24, 4)?;
        if reader.page_size < META_END as u64 {
            return Err(corrupt("the page size is invalid"));
        }
        let second = reader.meta(reader.page_size)?;
        let newest = if number(&first, 64, 8)? > number(&second, 64, 8)? { first } else { second };
        (reader.root, reader.pages) = (number(&newest, 32, 8)?, number(&newest, 56, 8)?);
        if reader.pages > len / reader.page_size {
            return Err(corrupt("the file is truncated"));
        }
        Ok(reader)
    }

    fn meta(&mut self, offset: u64) -> io::Result<Bytes> {
        let page = self.read(offset, META_END as u64)?;
        let is_intact = cfg!(fuzzing) || number(&page, 72, 8)? == fnv1a(&page[HEADER..72]);
        if !is_intact
            || (number(&page, 16, 4)?, number(&page, 20, 4)?) != (MAGIC.into(), VERSION.into())
        {
            return Err(corrupt("a meta page is corrupt"));
        }
        Ok(page)
    }

    fn read(&mut self, offset: u64, len: u64) -> io::Result<Bytes> {
        let mut bytes = Vec::with_capacity(len.try_into().map_err(corrupt)?);
        self.input.seek(SeekFrom::Start(offset))?;
        if self.input.by_ref().take(len).read_to_end(&mut bytes)? as u64 != len {
            return Err(corrupt("the file is truncated"));
        }
        Ok(bytes.into())
    }

    /// The pairs of a top-level bucket in descending order. A missing bucket is empty.
    pub(crate) fn bucket(&mut self, name: &str) -> io::Result<Cursor<'_, R>> {
        let (root, mut found) = (self.root, None);
        let mut cursor = Cursor { pages_left: self.pages, reader: self, path: Vec::new() };
        cursor.descend(root)?;
        while let Some((key, value)) = cursor.next()? {
            if key == name {
                found = Some(value);
            }
        }
        if let Some(bucket) = found {
            match number(&bucket, 0, 8)? {
                // A small bucket's only page follows its header.
                0 => cursor.push(part(&bucket, HEADER, bucket.len().saturating_sub(HEADER))?)?,
                root => cursor.descend(root)?,
            }
        }
        Ok(cursor)
    }
}

#[derive(Debug)]
pub(crate) struct Cursor<'a, R> {
    reader: &'a mut Reader<R>,
    /// The pages from the root down, each with its number of unread elements.
    path: Vec<(Bytes, usize)>,
    /// Bounds the work if pages form a cycle.
    pages_left: u64,
}

impl<R: Read + Seek> Cursor<'_, R> {
    pub(crate) fn next(&mut self) -> io::Result<Option<(Bytes, Bytes)>> {
        while let Some((page, left)) = self.path.last_mut() {
            if *left == 0 {
                self.path.pop();
                continue;
            }
            let at = HEADER * *left;
            *left -= 1;
            if number(page, 8, 2)? == Kind::Leaf as u64 {
                let start = at.saturating_add(size(page, at + 4, 4)?);
                let key = part(page, start, size(page, at + 8, 4)?)?;
                let value = part(page, start + key.len(), size(page, at + 12, 4)?)?;
                return Ok(Some((key, value)));
            }
            let child = number(page, at + 8, 8)?;
            self.descend(child)?;
        }
        Ok(None)
    }

    fn descend(&mut self, id: u64) -> io::Result<()> {
        let Reader { page_size, pages, .. } = *self.reader;
        if id >= pages {
            return Err(corrupt(format!("page {id} is outside the file")));
        }
        let mut page = self.reader.read(id * page_size, page_size)?;
        let count = number(&page, 12, 4)? + 1;
        if number(&page, 0, 8)? != id || count > self.pages_left.min(pages - id) {
            return Err(corrupt(format!("page {id} is corrupt")));
        }
        self.pages_left -= count;
        if count > 1 {
            page = self.reader.read(id * page_size, count * page_size)?;
        }
        self.push(page)
    }

    fn push(&mut self, page: Bytes) -> io::Result<()> {
        let (kind, elements) = (number(&page, 8, 2)?, size(&page, 10, 2)?);
        if ![Kind::Leaf as u64, Kind::Branch as u64].contains(&kind) || self.path.len() == DEPTH_MAX
        {
            return Err(corrupt("the pages do not form a tree"));
        }
        self.path.push((page, elements));
        Ok(())
    }
}
