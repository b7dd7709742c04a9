package rpc

import (
	"encoding/binary"
	"errors"
	"math"
	"time"

	"ssi/cfs/lock"
	"ssi/internal/wire"
)

// ErrGarbled is a message that no client or server makes.
var ErrGarbled = errors.New("malformed CFS message")

// maxText is above every path, name and handle.
const maxText = 4096

// coder encodes or decodes, so that the layout of a message is written down once.
type coder struct {
	decoding bool
	in       wire.Reader
	out      []byte
}

func decoder(b []byte) *coder { return &coder{decoding: true, in: wire.Reader{B: b}} }

func (c *coder) err() error {
	if c.in.Bad || len(c.in.B) > MaxData {
		return ErrGarbled
	}
	return nil
}

func number[T ~uint8 | ~uint16 | ~uint32 | ~uint64 | ~uintptr](c *coder, values ...*T) {
	for _, v := range values {
		if c.decoding {
			*v = T(c.in.Uvarint(uint64(^T(0))))
		} else {
			c.out = binary.AppendUvarint(c.out, uint64(*v))
		}
	}
}

func list[T any](c *coder, items *[]T, code func(*T)) {
	if !c.decoding {
		c.out = binary.AppendUvarint(c.out, uint64(len(*items)))
	} else if n := c.in.Count(1, MaxList); n > 0 {
		*items = make([]T, n)
	}
	for i := range *items {
		code(&(*items)[i])
	}
}

func (c *coder) texts(values ...*string) {
	for _, v := range values {
		if c.decoding {
			*v = string(c.in.Take(c.in.Count(1, maxText)))
		} else {
			c.out = append(binary.AppendUvarint(c.out, uint64(len(*v))), *v...)
		}
	}
}

// times are nanoseconds plus one and seconds, or 0 for the zero time.
func (c *coder) times(values ...*time.Time) {
	for _, v := range values {
		switch {
		case c.decoding:
			if ns := c.in.Uvarint(uint64(time.Second)); ns != 0 {
				*v = time.Unix(int64(c.in.Uvarint(math.MaxUint64)), int64(ns-1))
			}
		case v.IsZero():
			c.out = append(c.out, 0)
		default:
			c.out = binary.AppendUvarint(binary.AppendUvarint(c.out, uint64(v.Nanosecond())+1), uint64(v.Unix()))
		}
	}
}

func (c *coder) lock(l *lock.Lock) {
	var flock uint8
	if l.Flock {
		flock = 1
	}
	number(c, &l.Type)
	number(c, &flock)
	number(c, &l.Node)
	number(c, &l.Owner, &l.Start, &l.End)
	number(c, &l.PID)
	if c.decoding {
		l.Flock = flock != 0
	}
}
