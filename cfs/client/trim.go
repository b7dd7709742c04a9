package client

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/wire"
)

// trim answers FITRIM: the server discards the unused blocks of its disk, one part of the range at a time.
func (q *request) trim() unix.Errno {
	var asked rpc.TrimRange
	if q.UID != 0 {
		return unix.EPERM
	} else if _, err := binary.Decode(q.Input, binary.NativeEndian, &asked); err != nil {
		return unix.EINVAL
	}
	var trimmed uint64
	for rest := asked; ; {
		if !q.features.Has(rpc.Trimming) {
			return unix.EOPNOTSUPP
		}
		reply, e := q.call(&rpc.Request{Op: rpc.Trim, Data: wire.Append(nil, rest)}, nil)
		if e == unix.EINVAL && rest != asked { // the end of the disk
			break
		} else if e != 0 {
			return e
		} else if !wire.Decode(reply.Data, &rest) { // an older server has taken over
			return unix.EOPNOTSUPP
		}
		if trimmed += reply.Count; rest.Length == 0 {
			break
		}
	}
	asked.Length = trimmed
	out, _ := binary.Append(nil, binary.NativeEndian, asked) // it has a fixed size
	q.Result(0, out)
	return 0
}
