package image

import (
	"bytes"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// writePages writes those that the process has written to.
func (s *Snapshot) writePages(w *Writer) error {
	buffer, areas := w.buffer(), s.Areas
	for _, r := range s.pages {
		for areas[0].End <= r.Start {
			areas = areas[1:]
		}
		for at := r.Start; at < r.End; at += maxData {
			b := buffer[:min(r.End-at, maxData)]
			var err error
			if sys.ReadMemory(s.p.PID, at, b) < len(b) { // it may not read them itself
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

// sparse writes records of data without its pages of zeros.
func (w *Writer) sparse(of uint32, at uint64, data []byte) error {
	var zeros [pageSize]byte
	for start := 0; start < len(data); {
		end := start
		for end < len(data) && !bytes.HasPrefix(data[end:], zeros[:]) {
			end = min(end+pageSize, len(data))
		}
		if end > start {
			if err := w.record(of, at+uint64(start), data[start:end]); err != nil {
				return err
			}
		}
		start = end + pageSize
	}
	return nil
}

func (r *Restorer) putPages(at uint64, data []byte) error {
	if len(data) == 0 {
		return nil
	}
	n, _ := unix.ProcessVMWritev(r.p.PID, []unix.Iovec{{Base: &data[0], Len: uint64(len(data))}},
		[]unix.RemoteIovec{{Base: uintptr(at), Len: len(data)}}, 0)
	if n < len(data) { // it may not write to them itself
		if _, err := r.p.Memory.WriteAt(data, int64(at)); err != nil {
			return fmt.Errorf("its memory at %#x: %w", at, err)
		}
	}
	return nil
}
