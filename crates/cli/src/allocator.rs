//! The process's allocator: mimalloc, which keeps data that is used together close (docs/internals/architecture.md).
//!
//! The `mimalloc` crate passes every request to the aligned functions. Whenever a size class has no free block, those add
//! the alignment to the size, which is slow and puts many values into the next larger class.
#![allow(unsafe_code, reason = "an allocator cannot be written without it")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{
    mi_free, mi_malloc, mi_malloc_aligned, mi_realloc, mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};

struct Mimalloc;

#[global_allocator]
static ALLOCATOR: Mimalloc = Mimalloc;

/// Whether `malloc` guarantees this alignment.
fn is_ordinary(size: usize, alignment: usize) -> bool {
    alignment <= size.min(16)
}

// SAFETY: mimalloc returns null, or a new block of the size. The ordinary functions get only alignments that they guarantee.
unsafe impl GlobalAlloc for Mimalloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        // SAFETY: a layout's alignment is a power of two.
        unsafe {
            if is_ordinary(size, layout.align()) { mi_malloc(size) } else { mi_malloc_aligned(size, layout.align()) }
        }
        .cast()
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        // SAFETY: a layout's alignment is a power of two.
        unsafe {
            if is_ordinary(size, layout.align()) { mi_zalloc(size) } else { mi_zalloc_aligned(size, layout.align()) }
        }
        .cast()
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe {
            match is_ordinary(size, layout.align()) {
                true => mi_realloc(block.cast(), size).cast(),
                false => mi_realloc_aligned(block.cast(), size, layout.align()).cast(),
            }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe { mi_free(block.cast()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_aligned() {
        for alignment in [1, 8, 16, 32, 4096] {
            for size in 1..300 {
                let layout = Layout::from_size_align(size, alignment).unwrap();
                // SAFETY: no size is 0, and each block is freed once.
                unsafe {
                    for block in [ALLOCATOR.alloc(layout), ALLOCATOR.alloc(layout), ALLOCATOR.alloc_zeroed(layout)] {
                        let resized = ALLOCATOR.realloc(block, layout, 300 - size);
                        assert_eq!((block.addr() | resized.addr()) % alignment, 0, "{layout:?}");
                        ALLOCATOR.dealloc(resized, Layout::from_size_align(300 - size, alignment).unwrap());
                    }
                }
            }
        }
    }
}
