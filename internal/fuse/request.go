package fuse

import (
	"bytes"
	"context"
	"encoding/binary"
	"sync/atomic"
)

// Request is what the kernel asks in the name of a caller. It is answered by
// exactly one of its methods; which fit is said there. Error fits all.
type Request struct {
	Op     Op
	Node   uint64 // what it is about
	UID    uint32 // the caller's fsuid and fsgid, as the user namespace of the mount sees them
	GID    uint32
	PID    uint32 // the caller's thread, as the PID namespace of the mount sees it; 0: not in there
	Unique uint64 // its number, which it keeps when it is sent again; of Retrieved, that of Retrieve
	Resent bool   // a server that died may have done it
	Name   string // in the directory Node; of an extended attribute
	Name2  string // Rename: the new one; Symlink: where it leads
	Input  []byte // Write, Setxattr, Ioctl, Retrieved: valid until the answer

	conn     *Conn
	id       uint64 // Unique as the kernel has it
	body     [maxBody]byte
	buf      []byte // that Input lies in
	waits    bool   // Context was called
	detach   func() // of ServeInline, until Detach
	answered atomic.Bool
}

const (
	inHeaderLen = 40
	resent      = 1 << 63 // marks the number of a request that is sent again
)

// parse makes a request of what the kernel sent, a header at least; only Input lies in b. It is false for what no
// kernel sends, of which only the header is good.
func parse(b []byte, flags Flags) (r *Request, ok bool) {
	r = &Request{}
	h := fields(b)
	length := h.u32()
	r.Op, r.id, r.Node, r.UID, r.GID, r.PID = Op(h.u32()), h.u64(), h.u64(), h.u32(), h.u32(), h.u32()
	r.Unique, r.Resent = r.id&^resent, r.id&resent != 0
	if int(length) != len(b) {
		return r, false
	}
	if r.Op >= Op(len(layouts)) {
		return r, true
	}
	l := layouts[r.Op]
	if r.Op == Setxattr && flags&SetxattrExt == 0 {
		l.body = 8
	}
	rest := b[inHeaderLen:]
	if len(rest) < l.body {
		return r, false
	}
	copy(r.body[:], rest[:l.body])
	rest = rest[l.body:]
	var names [2]string
	for i := range l.names {
		name, after, ok := bytes.Cut(rest, []byte{0})
		if !ok || len(name) == 0 {
			return r, false
		}
		names[i], rest = string(name), after
	}
	r.Name, r.Name2 = names[0], names[1]
	if l.size != 0 {
		r.Input = rest
		return r, int(binary.NativeEndian.Uint32(b[l.size:])) == len(rest)
	}
	return r, l.names == 0 || len(rest) == 0
}

// Context is a context for the time until the answer; it is cancelled when the
// caller is interrupted by a signal, or the file system is gone. parent bounds it.
func (r *Request) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancel(parent)
	stop := context.AfterFunc(r.conn.ctx, cancel)
	r.waits = true
	r.conn.interrupts.add(r.id, func() { stop(); cancel() })
	return ctx
}

// fields takes the fields of a structure, one after the other.
type fields []byte

func (f *fields) u32() uint32 {
	v := binary.NativeEndian.Uint32(*f)
	*f = (*f)[4:]
	return v
}

func (f *fields) u64() uint64 {
	v := binary.NativeEndian.Uint64(*f)
	*f = (*f)[8:]
	return v
}
