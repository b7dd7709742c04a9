package server

import (
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// reserve answers Reserve: it makes spare inodes, which outlast a power cut.
func (s *Server) reserve(l *link, r *rpc.Request, reply *rpc.Reply) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := int(min(r.Length, rpc.MaxList, uint64(max(0, s.space.spares-len(l.spares)-l.reserving))))
	if !l.current() || n == 0 || r.Mode != unix.S_IFREG && r.Mode != unix.S_IFDIR {
		return nil
	}
	first := l.spareName
	l.spareName += uint64(n)
	l.reserving += n
	s.unlocked(l, func(dir int) {
		for i := range uint64(n) {
			name := strconv.FormatUint(first+i, 36)
			if r.Mode == unix.S_IFDIR {
				err = unix.Mkdirat(dir, name, 0o755)
			} else {
				err = unix.Mknodat(dir, name, unix.S_IFREG|0o644, 0)
			}
			var e rpc.Entry
			if err == nil {
				e, err = s.files.entry(dir, name)
			}
			if err != nil {
				break
			}
			reply.Entries = append(reply.Entries, e)
		}
		err = s.syncCopies(unix.Fsync, dir)
	})
	l.reserving -= n
	for i := 0; i < len(reply.Entries) && l.current(); i++ {
		l.spares[reply.Entries[i].Name] = reply.Entries[i]
	}
	return err
}

// dropSpares removes those of a session, whose client has forgotten them.
func (s *Server) dropSpares(c *session) {
	names, _ := readNames(c.dir) // it has no directory
	for _, name := range names {
		_ = remove(c.dir, name) // the next connection tries again
	}
	clear(c.spares)
}
