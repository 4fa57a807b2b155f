//! Writes a bbolt file, etcd's database format, sequentially.
//!
//! The file header contains the file's length, so the caller makes two passes. The first counts the
//! pages and needs only the lengths of the values. The second writes the pages after [`head`].

use std::mem::take;

use bytes::BufMut as _;

/// Bytes of a page.
pub const PAGE: usize = 4096;
/// Bytes that [`len`] needs.
pub const META_END: usize = 80;
/// How each file begins: page 0 is a meta page.
pub const START: [u8; 10] = [0, 0, 0, 0, 0, 0, 0, 0, Kind::Meta as u8, 0];

pub(crate) const MAGIC: u32 = 0xed0c_daed;
pub(crate) const VERSION: u32 = 2;
/// Two meta pages, and the list of free pages.
const HEAD_PAGES: u64 = 3;
/// Bytes of the header of a page, and of that of each element in it.
pub(crate) const HEADER: usize = 16;
/// Maximum children of a branch. This many etcd keys fit in one page.
const CHILDREN: usize = 120;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Branch = 1,
    Leaf = 2,
    Meta = 4,
    FreePages = 16,
}

#[derive(Debug)]
enum Element {
    Value(Vec<u8>),
    /// The root page of a bucket.
    Bucket(u64),
    Child(u64),
}

type Elements = Vec<(Vec<u8>, Element)>;

/// Produces the pages after the file header. Buckets, and the keys in each, must come in ascending
/// order.
#[derive(Debug, Default)]
pub struct Writer {
    /// Finished pages. The caller takes them from here.
    pub out: Vec<u8>,
    pages: u64,
    leaf: Elements,
    leaf_bytes: usize,
    leaves: Elements,
    buckets: Elements,
}

impl Writer {
    /// Adds a pair to the current bucket.
    pub fn put(&mut self, key: &[u8], value: Vec<u8>) {
        let bytes = HEADER + key.len() + value.len();
        if !self.leaf.is_empty() && HEADER + self.leaf_bytes + bytes > PAGE {
            self.end_leaf();
        }
        self.leaf_bytes += bytes;
        self.leaf.push((key.to_vec(), Element::Value(value)));
    }

    /// Finishes a bucket with the pairs added since the previous bucket.
    pub fn end_bucket(&mut self, name: &str) {
        self.end_leaf();
        let mut level = take(&mut self.leaves);
        while level.len() > 1 {
            // Split evenly, because bbolt panics on a branch with one child.
            let parts = level.len().div_ceil(CHILDREN);
            let part =
                |nth: usize| &level[level.len() * nth / parts..level.len() * (nth + 1) / parts];
            level = (0..parts).map(|nth| self.page(Kind::Branch, part(nth))).collect();
        }
        if let Some((_, Element::Child(root))) = level.pop() {
            self.buckets.push((name.into(), Element::Bucket(root)));
        }
    }

    /// Writes the last page, which lists the buckets. Returns the number of pages in the file.
    pub fn end(&mut self) -> u64 {
        let buckets = take(&mut self.buckets);
        self.page(Kind::Leaf, &buckets);
        HEAD_PAGES + self.pages
    }

    fn end_leaf(&mut self) {
        let pairs = take(&mut self.leaf);
        let leaf = self.page(Kind::Leaf, &pairs);
        self.leaves.push(leaf);
        self.leaf_bytes = 0;
    }

    /// Writes a page and returns the element for its parent branch.
    fn page(&mut self, kind: Kind, elements: &[(Vec<u8>, Element)]) -> (Vec<u8>, Element) {
        let mut body = vec![0; HEADER * elements.len()];
        for (at, (key, element)) in (0..).step_by(HEADER).zip(elements) {
            let (offset, key_len) = (short(body.len() - at), short(key.len()));
            body.extend_from_slice(key);
            let fields = match element {
                Element::Value(value) => {
                    body.extend_from_slice(value);
                    [0, offset, key_len, short(value.len())]
                }
                Element::Bucket(root) => {
                    // The upper half is the bucket's sequence number, which is 0.
                    body.put_u128_le((*root).into());
                    [1, offset, key_len, 16]
                }
                Element::Child(page) => [offset, key_len, short(*page), 0],
            };
            body[at..at + HEADER].copy_from_slice(fields.map(u32::to_le_bytes).as_flattened());
        }
        let id = HEAD_PAGES + self.pages;
        self.pages += put_page(&mut self.out, id, kind, elements.len(), &body);
        (elements.first().map(|(key, _)| key.clone()).unwrap_or_default(), Element::Child(id))
    }
}

/// The header pages of a file with `pages` pages in total.
#[must_use]
pub fn head(pages: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for id in 0..2 {
        let mut meta = [MAGIC, VERSION, short(PAGE), 0].map(u32::to_le_bytes).concat();
        let (root, sequence, free_pages, transaction) = (pages - 1, 0, 2, id);
        meta.extend(
            [root, sequence, free_pages, pages, transaction].map(u64::to_le_bytes).concat(),
        );
        meta.put_u64_le(fnv1a(&meta));
        put_page(&mut out, id, Kind::Meta, 0, &meta);
    }
    put_page(&mut out, 2, Kind::FreePages, 0, &[]);
    out
}

/// Reads the file's length from its first bytes. `None` if [`head`] did not produce them.
#[must_use]
pub fn len(start: &[u8; META_END]) -> Option<u64> {
    let pages = u64::from_le_bytes(*start[56..].first_chunk()?);
    pages.checked_mul(PAGE as u64).filter(|_| pages > HEAD_PAGES && head(pages).starts_with(start))
}

/// Returns the number of pages written, including overflow pages.
fn put_page(out: &mut Vec<u8>, id: u64, kind: Kind, elements: usize, body: &[u8]) -> u64 {
    let pages = (HEADER + body.len()).div_ceil(PAGE);
    out.put_u64_le(id);
    out.put_u16_le(kind as u16);
    out.put_u16_le(u16::try_from(elements).expect("they fit a page"));
    out.put_u32_le(short(pages - 1));
    out.extend_from_slice(body);
    out.put_bytes(0, pages * PAGE - HEADER - body.len());
    pages as u64
}

fn short(number: impl TryInto<u32, Error: std::fmt::Debug>) -> u32 {
    number.try_into().expect("values are below 4 GiB, and stores below 16 TiB")
}

pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
