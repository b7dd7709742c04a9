package server

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/backup/pax"
	"ssi/cfs/rpc"
)

// walk writes the files of a snapshot. Those that are changed beneath CFS are taken as they are found.
type walk struct {
	*snapshot
	SnapshotRequest
	out   *bufio.Writer
	links map[rpc.Handle]*pax.File // for the further names of files
}

// tree writes a file, and all below it.
func (w *walk) tree(name string, h rpc.Handle) error {
	children, err := w.file(name, h)
	if err != nil {
		return fmt.Errorf("%.300q: %w; use --exclude to skip it", name, err)
	}
	for _, child := range slices.Sorted(maps.Keys(children)) {
		h, child := children[child], path.Join(name, child)
		if h == "" || rpc.Type(h) == unix.S_IFSOCK || matches(w.Exclude, child) && !matches(w.Keep, child) {
			continue
		}
		if err := w.tree(child, h); err != nil {
			return err
		}
	}
	return context.Cause(w.ctx)
}

func matches(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		ok, _ := path.Match(pattern, name) // a wrong one matches nothing
		return ok
	})
}

// file writes one, and returns the names of a directory.
func (w *walk) file(name string, h rpc.Handle) (map[string]rpc.Handle, error) {
	name = path.Join(w.Prefix, name)
	if link := w.links[h]; link != nil {
		link.Path = name
		return nil, pax.Write(w.out, link, nil)
	}
	var in *inode
	f, err := w.files.openHandle(h, false) // beside the table, whose files clients need
	if err == nil {
		defer closeFD(f.fd)
		in, err = w.inode(f)
	} else if errors.Is(err, unix.ESTALE) {
		in, _ = w.noted(h)
		err = nil
	}
	if in == nil {
		return nil, err
	}
	defer w.forget(h, in)
	member := in.File
	member.Path = name
	in.mu.Lock()
	data := former{w.snapshot, in, cmp.Or(f, in.held)}
	in.mu.Unlock()
	if err := pax.Write(w.out, &member, data); err != nil {
		return nil, err
	}
	if in.Type() == unix.S_IFDIR {
		return data.list()
	}
	if in.links > 1 {
		w.links[h] = &pax.File{Link: name, Mode: in.Mode &^ unix.S_IFMT, UID: in.UID, GID: in.GID, Mtime: in.Mtime}
	}
	return nil, nil
}

// former reads a file as it was.
type former struct {
	p   *snapshot
	in  *inode
	now *file // nil: it is gone, and all of it was copied
}

func (f former) list() (map[string]rpc.Handle, error) {
	all := map[string]rpc.Handle{}
	if f.now != nil {
		names, err := readNames(f.now.fd)
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, err
		}
		for _, name := range names {
			if f.p.files.checkName(f.now.handle, name) != nil {
				continue
			}
			e, err := f.p.files.target(f.now, name)
			if err = cmp.Or(err, context.Cause(f.p.ctx)); err != nil {
				return nil, fmt.Errorf("%q: %w", name, err)
			}
			all[name] = e.File
		}
	}
	f.in.mu.Lock()
	defer f.in.mu.Unlock()
	maps.Copy(all, f.in.names)
	return all, nil
}

func (f former) ReadAt(b []byte, from int64) (int, error) {
	if f.now == nil {
		clear(b)
	} else if err := f.now.readAt(b, from); err != nil {
		return 0, err
	}
	f.in.mu.Lock()
	defer f.in.mu.Unlock()
	to := from + int64(len(b))
	for block := from &^ (copyBlock - 1); block < to; block += copyBlock {
		if at, ok := f.in.blocks[block]; ok {
			store, _ := f.p.store() // it has a block
			begin := max(block, from)
			if _, err := store.ReadAt(b[begin-from:min(block+copyBlock, to)-from], at+begin-block); err != nil {
				return 0, err
			}
		}
	}
	return len(b), nil
}

// readAt fills b, beyond the end of the file with zeros.
func (f *file) readAt(b []byte, at int64) error {
	for len(b) > 0 {
		n, err := unix.Pread(f.fd, b, at)
		if n <= 0 {
			clear(b)
			return err
		}
		b, at = b[n:], at+int64(n)
	}
	return nil
}
