//! The allocator of the program, mimalloc. Returns unused memory of idle threads to the system.
//!
//! mimalloc uses a freed block again only after all other free blocks of its page, when it has left the caches of the processor. A
//! change of an app is hundreds of small blocks, so each thread keeps some that it has freed, and uses the latest one first.
//!
//! mimalloc keeps freed memory with the thread that allocated it. Memory that other threads have freed is
//! reclaimed only when the owner allocates again, which an idle thread may never do.

#![allow(unsafe_code, reason = "an allocator handles raw memory, and mimalloc is C")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::NonNull;
use std::time::{Duration, Instant};

use mimalloc::MiMalloc;

/// The alignment that mimalloc gives each block whose size is a multiple of it.
const ALIGN: usize = 16;
/// Size of the largest block that a thread keeps, in bytes.
const SMALL_BYTES_MAX: usize = 2048;
/// Memory that a thread keeps in freed blocks of one size, in bytes.
const KEPT_BYTES_MAX: usize = 16 * 1024;

/// mimalloc, with a list of freed small blocks for each thread and size. [`MiMalloc`] serves only unusual alignments: it calls the
/// functions for any alignment, which are slower and ask for a larger block whenever the size is not a power of two.
pub struct Allocator;

/// Returns the size of the block for so many bytes; `None` for an unusual alignment.
#[inline]
fn block_size(bytes: usize, align: usize) -> Option<usize> {
    (align <= ALIGN).then(|| bytes.next_multiple_of(ALIGN))
}

// SAFETY: all blocks are those of one allocator, which can free and resize each of them. A block has at least the size that
// `block_size` returns for its layout, so it can serve every other layout with that size.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(size) = block_size(layout.size(), layout.align()) else {
            // SAFETY: the caller keeps the rules of this function.
            return unsafe { MiMalloc.alloc(layout) };
        };
        match FREED.try_with(|freed| freed.list(size)?.pop()) {
            Ok(Some(block)) => block.as_ptr(),
            // SAFETY: any size is valid, and the block has the alignment.
            _ => unsafe { libmimalloc_sys::mi_malloc(size) }.cast(),
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match block_size(layout.size(), layout.align()) {
            // SAFETY: any size is valid, and the block has the alignment.
            Some(size) => unsafe { libmimalloc_sys::mi_zalloc(size) }.cast(),
            // SAFETY: the caller keeps the rules of this function.
            None => unsafe { MiMalloc.alloc_zeroed(layout) },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let keep = |freed: &FreedBlocks| {
            let size = block_size(layout.size(), layout.align())?;
            // SAFETY: the block has this size, and the caller does not use it any more.
            Some(unsafe { freed.list(size)?.push(block, size) })
        };
        if FREED.try_with(keep) != Ok(Some(true)) {
            // SAFETY: the caller keeps the rules of this function.
            unsafe { MiMalloc.dealloc(block, layout) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller keeps the rules of this function.
        unsafe { MiMalloc.realloc(block, layout, block_size(bytes, layout.align()).unwrap_or(bytes)) }
    }
}

thread_local! {
    static FREED: FreedBlocks = const { FreedBlocks([const { FreeList::new() }; SMALL_BYTES_MAX / ALIGN + 1]) };
}

/// The small blocks that a thread has freed, by size.
struct FreedBlocks([FreeList; SMALL_BYTES_MAX / ALIGN + 1]);

impl FreedBlocks {
    /// Returns the list for blocks of this size; `None` if they are not small.
    #[inline]
    fn list(&self, size: usize) -> Option<&FreeList> {
        self.0.get(size / ALIGN)
    }

    /// Returns all blocks to mimalloc.
    fn clear(&self) {
        for block in self.0.iter().flat_map(|list| std::iter::from_fn(|| list.pop())) {
            // SAFETY: the block is one of mimalloc, and only the list had it.
            unsafe { libmimalloc_sys::mi_free(block.as_ptr().cast()) }
        }
    }
}

impl Drop for FreedBlocks {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Freed blocks of one size, the latest first. Each begins with the address of the next one.
struct FreeList {
    first: Cell<Option<NonNull<u8>>>,
    len: Cell<usize>,
}

impl FreeList {
    const fn new() -> Self {
        Self { first: Cell::new(None), len: Cell::new(0) }
    }

    /// Adds a block unless the list is full; returns whether it was added.
    ///
    /// # Safety
    ///
    /// The block is a small one of mimalloc with this size, and nothing uses it any more.
    #[inline]
    unsafe fn push(&self, block: *mut u8, size: usize) -> bool {
        if self.len.get() * size >= KEPT_BYTES_MAX {
            return false;
        }
        // SAFETY: a small block has the size and the alignment of an address.
        unsafe { block.cast::<Option<NonNull<u8>>>().write(self.first.replace(NonNull::new(block))) };
        self.len.set(self.len.get() + 1);
        true
    }

    #[inline]
    fn pop(&self) -> Option<NonNull<u8>> {
        let block = self.first.get()?;
        // SAFETY: `push` has written this address.
        self.first.set(unsafe { block.cast().read() });
        self.len.set(self.len.get() - 1);
        Some(block)
    }
}

/// Minimum time between two collections of one thread.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    static LOOKED: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Collects unused memory of the calling thread, at most once per [`COLLECT_INTERVAL`]. Idle threads may call
/// it at any rate.
pub fn on_idle() {
    let now = Instant::now();
    if is_due(LOOKED.get(), now) {
        LOOKED.set(Some(now));
        collect();
    }
}

fn is_due(last: Option<Instant>, now: Instant) -> bool {
    last.is_none_or(|last| now.saturating_duration_since(last) >= COLLECT_INTERVAL)
}

fn collect() {
    FREED.with(FreedBlocks::clear);
    // SAFETY: it takes no pointer, may be called by any thread, and touches only memory of the calling
    // thread.
    unsafe { libmimalloc_sys::mi_collect(false) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_have_their_alignment_and_keep_their_contents() {
        for (size, align) in (1..=300).flat_map(|size| [1, 2, 4, 8, 16, 32, 64].map(|align| (size, align))) {
            let layout = Layout::from_size_align(size, align).unwrap();
            // Several blocks, since the first one of a page has a larger alignment.
            let blocks = [0; 3].map(|_| {
                // SAFETY: the size is not 0.
                let block = unsafe { Allocator.alloc_zeroed(layout) };
                assert!(!block.is_null() && block.addr().is_multiple_of(align), "{layout:?}");
                // SAFETY: the block has this size, and is freed with its new one below.
                let larger = unsafe { Allocator.realloc(block, layout, size + 100) };
                assert!(larger.addr().is_multiple_of(align), "{layout:?}");
                // SAFETY: the first bytes were written by `alloc_zeroed`.
                assert!(unsafe { std::slice::from_raw_parts(larger, size) }.iter().all(|byte| *byte == 0));
                larger
            });
            let layout = Layout::from_size_align(size + 100, align).unwrap();
            // SAFETY: each is a block of that size, and freed once.
            blocks.into_iter().for_each(|block| unsafe { Allocator.dealloc(block, layout) });
        }
    }

    #[test]
    fn a_thread_keeps_a_bounded_number_of_freed_blocks_and_uses_the_latest_first() {
        let layout = Layout::from_size_align(1000, 1).unwrap();
        let kept = || FREED.with(|freed| freed.list(1008).unwrap().len.get());
        collect();
        // SAFETY: the sizes are not 0, and each block is freed once, with its layout.
        unsafe {
            let blocks = [0; 40].map(|_| Allocator.alloc(layout));
            blocks.into_iter().for_each(|block| Allocator.dealloc(block, layout));
            assert_eq!(kept(), KEPT_BYTES_MAX.div_ceil(1008));
            let (latest, larger) = (blocks[kept() - 1], Layout::from_size_align(1008, ALIGN).unwrap());
            assert_eq!(Allocator.alloc(larger), latest);
            assert!(
                latest.addr().is_multiple_of(ALIGN) && libmimalloc_sys::mi_usable_size(latest.cast()) >= 1008
            );
            Allocator.dealloc(latest, larger);
        }
        collect();
        assert_eq!(kept(), 0);
    }

    #[test]
    fn a_thread_collects_memory_at_most_once_a_second() {
        let (now, millis) = (Instant::now(), Duration::from_millis);
        for (last, due) in [(None, true), (Some(0), false), (Some(999), false), (Some(1_000), true)] {
            let last = last.and_then(|ago| now.checked_sub(millis(ago)));
            assert_eq!(is_due(last, now), due, "{last:?}");
        }
        on_idle();
    }
}
