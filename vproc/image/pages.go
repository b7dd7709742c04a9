package image

import (
	"bytes"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// writePages writes pages of the process, which must be in order.
func (s *Snapshot) writePages(w *Writer, pages []sys.PageRegion) error {
	buffer, areas := w.buffer(), s.Areas
	for _, r := range pages {
		for areas[0].End <= r.Start {
			areas = areas[1:]
		}
		for at := r.Start; at < r.End; at += maxData {
			b := buffer[:min(r.End-at, maxData)]
			var err error
			if sys.ReadMemory(s.p.Task(), at, b) < len(b) { // it may not read them itself
				if _, err = s.p.Memory.ReadAt(b, int64(at)); err != nil {
					return fmt.Errorf("its memory at %#x: %w", at, err)
				}
			}
			if areas[0].Inode == 0 && !areas[0].Staged {
				err = w.sparse(ofMemory, at, b)
			} else { // its zeros are not those of the file, or of what was sent before
				err = w.record(ofMemory, at, b)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// splitPages divides pages into those outside and inside of ranges, which are starts and ends. All are in order.
func splitPages(pages []sys.PageRegion, ranges []uint64) (outside, inside []sys.PageRegion) {
	for _, r := range pages {
		for r.Start < r.End {
			for len(ranges) > 0 && ranges[1] <= r.Start {
				ranges = ranges[2:]
			}
			part, list := r, &outside
			if len(ranges) > 0 && ranges[0] <= r.Start {
				part.End, list = min(r.End, ranges[1]), &inside
			} else if len(ranges) > 0 {
				part.End = min(r.End, ranges[0])
			}
			*list, r.Start = append(*list, part), part.End
		}
	}
	return outside, inside
}

// sparse writes records of data without its pages of zeros.
func (w *Writer) sparse(of uint32, at uint64, data []byte) error {
	return withoutZeros(at, data, func(at uint64, data []byte) error { return w.record(of, at, data) })
}

// withoutZeros calls f for each run of pages that are not all zeros.
func withoutZeros(at uint64, data []byte, f func(at uint64, data []byte) error) error {
	var zeros [pageSize]byte
	for start := 0; start < len(data); {
		end := start
		for end < len(data) && !bytes.HasPrefix(data[end:], zeros[:]) {
			end = min(end+pageSize, len(data))
		}
		if end > start {
			if err := f(at+uint64(start), data[start:end]); err != nil {
				return err
			}
		}
		start = end + pageSize
	}
	return nil
}

func (r *Restorer) putPages(at uint64, data []byte) error {
	if len(data) > 0 && writeMemory(r.p.PID, at, data) != nil { // it may not write to them itself
		if _, err := r.p.Memory.WriteAt(data, int64(at)); err != nil {
			return fmt.Errorf("its memory at %#x: %w", at, err)
		}
	}
	return nil
}

// writeMemory writes data, which must not be empty, to writable memory of a process.
func writeMemory(pid int, at uint64, data []byte) error {
	n, err := unix.ProcessVMWritev(pid, []unix.Iovec{{Base: &data[0], Len: uint64(len(data))}},
		[]unix.RemoteIovec{{Base: uintptr(at), Len: len(data)}}, 0)
	if err == nil && n < len(data) {
		return unix.EFAULT
	}
	return err
}
