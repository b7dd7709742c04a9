package netboot

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"ssi/internal/whole"
	"ssi/netboot/initramfs"
	"ssi/netboot/loader"
)

// maxSums bounds the file SHA256SUMS in bytes.
const maxSums = 64 << 10

// sums are the checked files here by the file SHA256SUMS, and when it was written: of what has changed since, it says
// nothing. A new life of the daemon so need not read and unpack them all before it boots machines.
func (s *stock) sums() (sums map[string]File, written time.Time, err error) {
	info, err := os.Stat(s.path(sumsName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, time.Time{}, nil
	}
	if err != nil {
		return nil, time.Time{}, err
	}
	text, err := whole.Read(s.path(sumsName), maxSums)
	if err != nil {
		return nil, time.Time{}, err
	}
	sums = map[string]File{}
	lines := bufio.NewScanner(bytes.NewReader(text))
	for lines.Scan() {
		sum, name, ok := strings.Cut(lines.Text(), "  ")
		f := File{Name: name, Sum: sum}
		if _, whole := f.sum(); ok && whole && isBootFile(name) {
			sums[name] = f
		}
	}
	return sums, info.ModTime(), lines.Err()
}

// summed is a boot file that has not changed since its sum was written down.
func (s *stock) summed(name string) (loader.Entry, bool) {
	sums, written, err := s.sums()
	if err != nil {
		return loader.Entry{}, false // it is checked anew
	}
	e, ok := s.unchanged(sums[name], written)
	if ok {
		s.known.put(name, e)
	}
	return e, ok
}

func (s *stock) unchanged(f File, since time.Time) (loader.Entry, bool) {
	sum, ok := f.sum()
	if !ok {
		return loader.Entry{}, false
	}
	e, err := loader.Unchanged(s.path(f.Name), sum, since)
	return e, err == nil
}

// writeSums writes down the sums of the files here that are known, unless they stand there. If it cannot, on a full
// disk say, they are checked anew after the next start.
func (s *stock) writeSums() {
	sums, written, err := s.sums()
	if err != nil {
		sums = nil // it is written anew
	}
	var text strings.Builder
	news := false
	for _, name := range slices.Concat(imageNames(), classImages(), loaderNames()) {
		e, _, _ := s.known.get(name)
		old, stands := s.unchanged(sums[name], written)
		switch {
		case e.Path() == s.path(name) && e.Fresh():
			news = news || !stands || old.Sum() != e.Sum()
		case stands:
			e = old
		default:
			continue
		}
		fmt.Fprintf(&text, "%x  %s\n", e.Sum(), name)
	}
	if news {
		_ = whole.Write(s.path(sumsName), 0o600, []byte(text.String()))
	}
}

func imageNames() []string {
	return []string{kernelName, initramfsName, previousKernel, previousInitramfs}
}

func classImages() (names []string) {
	for _, class := range initramfs.Classes() {
		names = append(names, classImage(class))
	}
	return names
}
