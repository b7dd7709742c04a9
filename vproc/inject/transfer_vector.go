package inject

import (
	"encoding/binary"
	"os"

	"golang.org/x/sys/unix"
)

// The rest of a writev or sendmsg needs a new vector. It lies above the restFrame. A longer one is not continued,
// because a goroutine's stack has only some hundred bytes to spare.
const (
	vectorRoom = 128 // bytes
	// maxVector is UIO_MAXIOV in include/uapi/linux/uio.h.
	maxVector = 1024
)

// iovec and msghdr are the kernel's structures, with addresses in another process.
type (
	iovec  struct{ Base, Len uint64 }
	msghdr struct{ Name, NameLen, Iov, IovLen, Control, ControlLen, Flags uint64 }
)

// vectorCall returns the message of a writev or sendmsg that has transferred data. It omits those with control data,
// which the first part has carried.
func (t *Thread) vectorCall() (m msghdr, ok bool) {
	switch r := &t.Registers; {
	case int64(r.AX) <= 0:
	case r.Call == unix.SYS_WRITEV:
		m, ok = msghdr{Iov: r.SI, IovLen: r.DX}, true
	case r.Call == unix.SYS_SENDMSG:
		ok = t.p.Read(r.SI, &m) == nil && m.ControlLen == 0
	}
	return m, ok && m.IovLen <= maxVector
}

// VectorMemory returns an address in each page that is read to continue a writev or sendmsg.
func (t *Thread) VectorMemory() (addresses []uint64) {
	cover := func(start, size uint64) {
		for at := start; at < start+size; at += uint64(os.Getpagesize()) {
			addresses = append(addresses, at)
		}
		addresses = append(addresses, start+size-1)
	}
	if r := &t.Registers; r.Call == unix.SYS_SENDMSG && int64(r.AX) > 0 {
		cover(r.SI, uint64(binary.Size(msghdr{})))
	}
	if m, ok := t.vectorCall(); ok {
		cover(m.Iov, m.IovLen*uint64(binary.Size(iovec{})))
	}
	return addresses
}

// restOf returns the entries that a call would have transferred after done bytes, without the empty ones.
func restOf(vector []iovec, done uint64) (rest []iovec) {
	room := maxTransfer - min(done, maxTransfer)
	for _, v := range vector {
		skip := min(done, v.Len)
		if v.Base, v.Len, done = v.Base+skip, min(v.Len-skip, room), done-skip; v.Len > 0 {
			rest, room = append(rest, v), room-v.Len
		}
	}
	return rest
}

// aimAtRestOfVector writes the arguments for the rest of a writev or sendmsg to an address, and points r to
// them. It reports whether there is such a rest, and room for it.
func (t *Thread) aimAtRestOfVector(r *Registers, at uint64) bool {
	m, ok := t.vectorCall()
	if !ok {
		return false
	}
	vector := make([]iovec, m.IovLen)
	if t.p.Read(m.Iov, vector) != nil {
		return false
	}
	rest := restOf(vector, t.Registers.AX)
	var head []byte
	if r.SI = at; r.Call == unix.SYS_WRITEV {
		r.DX = uint64(len(rest))
	} else {
		head = Bytes(msghdr{Iov: r.SI + uint64(binary.Size(m)), IovLen: uint64(len(rest))})
	}
	arguments := append(head, Bytes(rest)...)
	return len(rest) > 0 && len(arguments) <= vectorRoom && t.p.Write(r.SI, arguments) == nil
}
