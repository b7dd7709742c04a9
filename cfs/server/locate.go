package server

import (
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// path returns the path of a file from the root of the export. For a directory it is exact; for another file it is
// whichever name the kernel has cached.
func (t *files) path(h rpc.Handle) (path string, err error) {
	err = t.with(h, false, func(f *file) (err error) {
		path, err = os.Readlink(f.path()) // the mount is detached, so the path starts at its root
		return err
	})
	return path, err
}

// locate answers Locate. It fails with ENOENT for a removed directory.
func (s *Server) locate(dir rpc.Handle) (steps []rpc.Entry, err error) {
	path, err := s.files.path(dir)
	if err != nil {
		return nil, err
	}
	at := s.files.rootHandle
	for name := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '/' }) {
		found, err := s.lookup(nil, at, []string{name})
		if err != nil || found[0].File == "" {
			return nil, unix.ENOENT
		} else if len(steps) == rpc.MaxList {
			return nil, unix.ENAMETOOLONG
		}
		at, steps = found[0].File, append(steps, rpc.Entry{Name: name, File: found[0].File})
	}
	if at != dir {
		return nil, unix.ENOENT
	}
	return steps, nil
}
