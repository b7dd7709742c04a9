package server

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// maxTrim is the number of bytes that one request trims. The server cannot stop or move during that time.
const maxTrim = 4 << 30

// trim answers rpc.Trim.
func (s *Server) trim(l *link, r *rpc.Request) {
	var asked rpc.TrimRange
	if !wire.Decode(r.Data, &asked) {
		s.answer(l, r, &rpc.Reply{}, unix.EINVAL)
		return
	}
	s.reap(true)
	s.background(l, r, func(reply *rpc.Reply) error {
		var st unix.Statfs_t
		if err := unix.Fstatfs(s.files.root, &st); err != nil {
			return err
		}
		part, rest := splitTrim(asked, st.Type)
		arg, _ := binary.Append(nil, binary.NativeEndian, part) // it has a fixed size
		if _, err := sys.Ioctl(s.files.root, rpc.FITRIM, arg); err != nil {
			return err
		}
		_, err := binary.Decode(arg, binary.NativeEndian, &part)
		reply.Count, reply.Data = part.Length, wire.Append(nil, rest)
		return err
	})
}

// splitTrim returns the part of a range that one request trims, and the rest. Only ext4 and XFS are known to report
// the end of their disk, by EINVAL. The addresses of Btrfs are logical, and have no end.
func splitTrim(asked rpc.TrimRange, fsType int64) (part, rest rpc.TrimRange) {
	if asked.Length <= maxTrim || fsType != unix.EXT4_SUPER_MAGIC && fsType != unix.XFS_SUPER_MAGIC {
		return asked, rest
	}
	part, rest = asked, asked
	part.Length, rest.Start, rest.Length = maxTrim, asked.Start+maxTrim, asked.Length-maxTrim
	return part, rest
}
