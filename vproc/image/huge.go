package image

import (
	"fmt"
	mathbits "math/bits"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// All memory of hugetlbfs is of an inode, also that of MAP_ANONYMOUS. It goes as that of other unlinked ones does,
// into a file of memfd_create(2) with pages of the same size. These come from a pool that the administrator fills.

// countHugePages notes how many the process takes from each pool, at most.
func (s *Snapshot) countHugePages() error {
	s.HugePages = map[uint64]uint64{}
	for i, in := range s.Inodes {
		if in.PageSize == 0 || in.Described {
			continue
		}
		var st unix.Stat_t
		if err := unix.Stat(s.links[i], &st); err != nil {
			return err
		}
		size := 512 * st.Blocks
		if slices.ContainsFunc(s.Areas, func(a *Area) bool {
			return int(a.Inode) == i+1 && a.has("ms") && !a.has("nr")
		}) {
			size = in.Size
		}
		s.HugePages[in.PageSize] += uint64(size) / in.PageSize
	}
	for _, a := range s.Areas {
		if !a.has("ht") || a.has("ms") {
			continue
		}
		size, page := a.size(), s.Inodes[a.Inode-1].PageSize
		if a.has("nr") {
			size = uint64(sizeOf(slices.DeleteFunc(slices.Clone(s.pages), func(r sys.PageRegion) bool {
				return r.Start < a.Start || r.Start >= a.End
			})))
		}
		s.HugePages[page] += size / page
	}
	return nil
}

// hugeBytes is what it does not need of the other memory.
func (p *Process) hugeBytes() (size int64) {
	for page, n := range p.HugePages {
		size += int64(page * n)
	}
	return size
}

// sizeFlag asks mmap(2) and memfd_create(2) for pages of a size.
func sizeFlag(page uint64) int { return mathbits.TrailingZeros64(page) << unix.MAP_HUGE_SHIFT }

// reserveHugePages keeps others from taking them until the process does.
func (r *Restorer) reserveHugePages() error {
	for page, n := range r.HugePages {
		if n == 0 {
			continue
		}
		b, err := unix.Mmap(-1, 0, int(page*n), unix.PROT_NONE,
			unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_HUGETLB|sizeFlag(page))
		if err != nil {
			return fmt.Errorf("it needs %d huge pages of %d MiB, but only %d are free; raise vm.nr_hugepages",
				n, page>>20,
				inPool(page, "free")-inPool(page, "resv"))
		}
		r.reserved = append(r.reserved, b)
		// A child of this process would hold the reservation, too.
		if err := unix.Madvise(b, unix.MADV_DONTFORK); err != nil {
			return fmt.Errorf("reserve huge pages: %w", err)
		}
	}
	if r.Provisional { // the final description reserves them again
		r.releaseHugePages()
	}
	return nil
}

func inPool(page uint64, state string) (n int) {
	text, _ := os.ReadFile(fmt.Sprintf("/sys/kernel/mm/hugepages/hugepages-%dkB/%s_hugepages", page>>10, state))
	_, _ = fmt.Sscan(string(text), &n) // without such a pool there are none
	return n
}

func (r *Restorer) releaseHugePages() {
	for _, b := range r.reserved {
		_ = unix.Munmap(b)
	}
	r.reserved = nil
}

// writeHuge stands for pwrite(2), which hugetlbfs does not have.
func (in *Inode) writeHuge(fd int, at uint64, data []byte) error {
	if size := uint64(in.Size); at > size || uint64(len(data)) > size-at {
		return fmt.Errorf("%w: a record beyond the end of %s", ErrDamaged, in.Path)
	}
	before := at % in.PageSize
	size := before + uint64(len(data))
	size += -size % in.PageSize
	// Of a page that is not to be had a fault would tell by SIGBUS.
	if err := unix.Fallocate(fd, 0, int64(at-before), int64(size)); err != nil {
		return fmt.Errorf("huge pages for %s: %w", in.Path, err)
	}
	b, err := unix.Mmap(fd, int64(at-before), int(size), unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_NORESERVE)
	if err != nil {
		return fmt.Errorf("map %s: %w", in.Path, err)
	}
	copy(b[before:], data)
	return unix.Munmap(b)
}

// protectHuge gives private ones that are not writable their rights, and more. Before Linux 6.14 not even a tracer can
// write to them.
func (r *Restorer) protectHuge(b *inject.Batch, more int) {
	for _, a := range r.Areas {
		if !a.has("ht") || a.has("ms") || a.has("wr") {
			continue
		}
		prot := more
		for _, f := range areaFlags {
			if a.has(f.name) {
				prot |= f.prot
			}
		}
		b.Call("protect huge pages", unix.SYS_MPROTECT, a.Start, a.size(), prot)
	}
}
