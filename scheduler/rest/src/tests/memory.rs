//! Counts the memory that a test holds. What a server keeps for clients that do not read is bounded, and a test sees that best
//! by what is freed when the clients go.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// Bytes that this thread has allocated, without those that it has freed.
    static HELD: Cell<isize> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: ThreadCountingAllocator = ThreadCountingAllocator;

struct ThreadCountingAllocator;

fn count(allocated: usize, freed: usize) {
    HELD.set(HELD.get() + allocated as isize - freed as isize);
}

#[allow(unsafe_code, reason = "an allocator is unsafe by its signature; this one forwards every call")]
// SAFETY: every call is forwarded to the system allocator with the same arguments.
unsafe impl GlobalAlloc for ThreadCountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        // SAFETY: the caller fulfils the same conditions for this method.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        // SAFETY: the caller fulfils the same conditions for this method.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(0, layout.size());
        // SAFETY: the caller fulfils the same conditions for this method.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size, layout.size());
        // SAFETY: the caller fulfils the same conditions for this method.
        unsafe { System.realloc(block, layout, size) }
    }
}

/// Drops a value and returns how many bytes this thread frees meanwhile and until all its other tasks wait. All tasks of a test
/// are in its thread, unless it asks for more.
pub(super) async fn freed_with<T>(value: T) -> isize {
    let before = HELD.get();
    drop(value);
    super::others_wait().await;
    before - HELD.get()
}
