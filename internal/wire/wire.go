// Package wire decodes the ssi messages that have a custom binary layout, either because released versions use it or
// because protobuf is too slow for them (docs/decisions/0025-wire-formats.md). Numbers are big-endian. The calling
// package validates the content of a message. This package checks bounds: it never reads past the input or allocates
// more than the input's size.
//
// Format splits a stream into frames, and rejects a frame that is too long before its body is read.
package wire

import "encoding/binary"

// Reader takes values off the front of B. After the first one that is not there, or too big, it is Bad and
// gives zeros.
type Reader struct {
	B   []byte
	Bad bool
}

// Take takes n bytes, which stay within B.
func (r *Reader) Take(n int) []byte {
	if r.Bad || n > len(r.B) {
		r.Bad = true
		return nil
	}
	v := r.B[:n]
	r.B = r.B[n:]
	return v
}

// Uint takes a number of n bytes.
func (r *Reader) Uint(n int) (v uint64) {
	for _, c := range r.Take(n) {
		v = v<<8 | uint64(c)
	}
	return v
}

// Uvarint takes an unsigned varint.
func (r *Reader) Uvarint(most uint64) uint64 {
	v, n := binary.Uvarint(r.B)
	if r.Bad || n <= 0 || v > most {
		r.Bad = true
		return 0
	}
	r.B = r.B[n:]
	return v
}

// Count takes how many values of at least size bytes each follow.
func (r *Reader) Count(size, most int) int {
	n := int(r.Uvarint(uint64(most)))
	if n > len(r.B)/size {
		r.Bad = true
		return 0
	}
	return n
}

// Whole reports whether everything was taken, and fitted.
func (r *Reader) Whole() bool { return !r.Bad && len(r.B) == 0 }

// Append appends a value of fixed size (encoding/binary), such as a structure of numbers.
func Append(b []byte, v any) []byte {
	b, err := binary.Append(b, binary.BigEndian, v)
	if err != nil {
		panic(err) // the type has no fixed size
	}
	return b
}

// Decode reads all of b into a value of fixed size, and reports whether it has that size.
func Decode(b []byte, v any) bool {
	n, err := binary.Decode(b, binary.BigEndian, v)
	return err == nil && n == len(b)
}
