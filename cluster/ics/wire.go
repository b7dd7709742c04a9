package ics

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/wire"
)

// Everything is a frame (bulk streams only until they begin): four bytes of length, big-endian, then
// the body. Numbers are big-endian. Decoders ignore what follows the fields
// they know, so later versions may append.

const (
	helloVersion = 1
	helloFixed   = 1 + 8 + 8 + 8 + 1 // version, incarnation, epoch, to, length of name
	maxHello     = helloFixed + MaxBulkName + 4 + MaxBulkHeader + 1
	flagPooled   = 1 // in an optional byte at the end of a hello, and of a reply that is no refusal
	maxReply     = 4 << 10
	maxReplyText = 2 << 10
)

var errShort = errors.New("truncated")

// hello is the first thing a client says after the handshake.
type hello struct {
	incarnation id.Incarnation
	epoch       id.Epoch
	to          id.Incarnation // the life it means to talk to; 0: any
	name        string         // ssi-bulk: which service
	header      []byte         // ssi-bulk: for its handler
	pooled      bool           // ssi-bulk: the client offers a pooled stream; older nodes ignore this
}

func (h hello) encode() []byte {
	b := make([]byte, 4, 4+helloFixed+len(h.name)+4+len(h.header))
	b = append(b, helloVersion)
	b = binary.BigEndian.AppendUint64(b, uint64(h.incarnation))
	b = binary.BigEndian.AppendUint64(b, uint64(h.epoch))
	b = binary.BigEndian.AppendUint64(b, uint64(h.to))
	b = append(b, byte(len(h.name)))
	b = append(b, h.name...)
	b = binary.BigEndian.AppendUint32(b, uint32(len(h.header)))
	b = append(b, h.header...)
	if h.pooled {
		b = append(b, flagPooled)
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	return b
}

func decodeHello(b []byte) (hello, error) {
	r := wire.Reader{B: b}
	if v := r.Uint(1); !r.Bad && v != helloVersion {
		return hello{}, fmt.Errorf("hello: protocol version %d, this node speaks %d", v, helloVersion)
	}
	h := hello{incarnation: id.Incarnation(r.Uint(8)), epoch: id.Epoch(r.Uint(8)), to: id.Incarnation(r.Uint(8))}
	name := r.Take(int(r.Uint(1)))
	size := int(r.Uint(4))
	h.name, h.header = string(name), slices.Clip(r.Take(size))
	if r.Bad || len(name) > MaxBulkName || size > MaxBulkHeader {
		return hello{}, fmt.Errorf("hello: %w", errShort)
	}
	h.pooled = r.Uint(1) == flagPooled
	return h, nil
}

// reply answers a hello: the server's incarnation, and a refusal or none.
type reply struct {
	incarnation id.Incarnation
	refusal     *errno.Error
	pooled      bool // the server accepts the offer in the hello
}

func (r reply) encode() []byte {
	b := make([]byte, 4, 64)
	b = append(b, helloVersion)
	b = binary.BigEndian.AppendUint64(b, uint64(r.incarnation))
	switch {
	case r.pooled:
		b = append(b, 0, flagPooled)
	case r.refusal == nil:
		b = append(b, 0)
	default:
		text := r.refusal.Text
		b = append(b, 1, byte(r.refusal.Kind))
		b = append(b, text[:min(len(text), maxReplyText)]...)
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	return b
}

func decodeReply(b []byte, from id.Node) (reply, error) {
	if len(b) < 10 || b[0] != helloVersion {
		return reply{}, errors.New("malformed answer to the hello")
	}
	r := reply{incarnation: id.Incarnation(binary.BigEndian.Uint64(b[1:]))}
	if b[9] != 0 {
		if len(b) < 11 {
			return reply{}, errors.New("malformed answer to the hello")
		}
		r.refusal = &errno.Error{Node: from, Kind: errno.Kind(b[10]), Text: oneLine(b[11:])}
	}
	r.pooled = b[9] == 0 && len(b) > 10 && b[10] == flagPooled
	return r, nil
}

// oneLine makes a text from a peer harmless for logs and terminals.
func oneLine(b []byte) string {
	out := make([]rune, 0, len(b))
	for _, r := range string(b) {
		if r < ' ' || r == 0x7f {
			r = ' '
		}
		out = append(out, r)
	}
	return string(out)
}
