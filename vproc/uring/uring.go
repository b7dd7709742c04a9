// Package uring copies an io_uring(7) instance that has no request in flight.
//
// A program shares the positions of both queues with the kernel, and may have them in its registers. The kernel also
// keeps private copies, which only a request can change. So a Maker submits no-ops to a new ring until those have
// their old values, and then restores the shared memory. See docs/decisions/0131-io-uring.md.
//
// The caller must make sure that the ring is idle, and that nothing is registered with it. The package has no
// goroutines, and never changes the ring that it describes. Maker.mu is a leaf lock.
package uring

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// The offsets of mmap(2) for the parts of a ring. The first two select the same memory.
const (
	OffsetSQ      = 0
	OffsetCQ      = 0x8000000
	OffsetEntries = 0x10000000
)

// The flags of io_uring_setup(2) that can be restored.
const (
	setupCQSize      = 1 << 3
	setupClamp       = 1 << 4
	setupSubmitAll   = 1 << 7
	setupCoopTaskrun = 1 << 8
	setupTaskrunFlag = 1 << 9
	setupNoSQArray   = 1 << 16

	restorable = setupCQSize | setupClamp | setupSubmitAll | setupCoopTaskrun | setupTaskrunFlag | setupNoSQArray
)

var errDamaged = errors.New("the description of the ring is damaged")

const entrySize, completionSize, cacheLine = 64, 16, 64

// header is the start of struct io_rings in include/linux/io_uring_types.h. The completions follow it.
type header struct {
	SQHead, SQTail, CQHead, CQTail       uint32
	SQMask, CQMask, SQEntries, CQEntries uint32
	Dropped, SQFlags, CQFlags, Overflow  uint32
	_                                    [4]uint32
}

// The offsets of the members of header that advance changes.
const atSQTail, atCQHead = 4, 8

// params is struct io_uring_params.
type params struct {
	SQEntries, CQEntries, Flags uint32
	_                           [7]uint32
	Offsets                     offsets
}

// offsets is struct io_sqring_offsets and struct io_cqring_offsets.
type offsets struct {
	SQHead, SQTail, SQMask, SQEntries, SQFlags, Dropped, Array        uint32
	_                                                                 [3]uint32
	CQHead, CQTail, CQMask, CQEntries, Overflow, Completions, CQFlags uint32
	_                                                                 [3]uint32
}

// Ring describes an instance.
type Ring struct {
	Flags                uint32 // of io_uring_setup
	SQEntries, CQEntries uint32
	Position             uint32 // the number of requests that have been submitted and completed, modulo 2^32

	Queues, Entries []byte // the memory at OffsetSQ and at OffsetEntries
}

// offsets returns where programs expect the parts of the memory at OffsetSQ, and its size.
func (r *Ring) offsets() (_ offsets, size int) {
	o := offsets{SQHead: 0, SQTail: atSQTail, CQHead: atCQHead, CQTail: 12, SQMask: 16, CQMask: 20, SQEntries: 24,
		CQEntries: 28, Dropped: 32, SQFlags: 36, CQFlags: 40, Overflow: 44, Completions: cacheLine}
	size = cacheLine + completionSize*int(r.CQEntries)
	if r.Flags&setupNoSQArray == 0 {
		size = (size + cacheLine - 1) &^ (cacheLine - 1)
		o.Array, size = uint32(size), size+4*int(r.SQEntries)
	}
	return o, size
}

// Size returns the size of the memory at an offset of mmap(2), or 0 if there is none.
func (r *Ring) Size(offset uint64) int {
	switch offset {
	case OffsetSQ, OffsetCQ:
		_, size := r.offsets()
		return size
	case OffsetEntries:
		return entrySize * int(r.SQEntries)
	}
	return 0
}

// Read fills in the memory of a ring whose other fields are set.
func (r *Ring) Read(fd int) error {
	if other := r.Flags &^ restorable; other != 0 {
		return fmt.Errorf("the ring was set up with the flags %#x, which cannot be restored", other)
	}
	return r.withMemory(fd, func(queues, entries []byte) error {
		r.Queues, r.Entries = slices.Clone(queues), slices.Clone(entries)
		return r.checkHeader(queues)
	})
}

func (r *Ring) withMemory(fd int, use func(queues, entries []byte) error) error {
	var parts [2][]byte
	for i, offset := range [...]uint64{OffsetSQ, OffsetEntries} {
		part, err := unix.Mmap(fd, int64(offset), r.Size(offset), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err != nil {
			return fmt.Errorf("map the ring: %w", err)
		}
		defer func() { _ = unix.Munmap(part) }() // it is mapped
		parts[i] = part
	}
	return use(parts[0], parts[1])
}

// checkHeader fails unless the fields that belong to the kernel are where and what they should be.
func (r *Ring) checkHeader(queues []byte) error {
	var h header
	_, err := binary.Decode(queues, binary.NativeEndian, &h)
	if err != nil || h.SQHead != r.Position || h.CQTail != r.Position || h.SQEntries != r.SQEntries ||
		h.CQEntries != r.CQEntries || h.SQMask != r.SQEntries-1 || h.CQMask != r.CQEntries-1 {
		return errors.New("the memory of the ring does not match its state in the kernel")
	}
	return nil
}

// spare is a new ring that no program has used.
type spare struct {
	fd       int
	position uint32
}

// create makes a spare as a user, whose locked memory it counts against.
func (r *Ring) create(who sys.Identity) (*spare, error) {
	if r.Flags&^restorable != 0 {
		return nil, errDamaged
	}
	p := params{CQEntries: r.CQEntries, Flags: r.Flags}
	data, _ := binary.Append(nil, binary.NativeEndian, p) // its size is fixed
	calls := []sys.Call{{Nr: unix.SYS_IO_URING_SETUP, Args: [6]uint64{uint64(r.SQEntries)},
		Mem: []sys.Memory{{Arg: 1, Data: data}}}}
	if err := sys.Deputize(who, calls); err != nil {
		return nil, err
	} else if calls[0].Errno() != 0 {
		return nil, fmt.Errorf("io_uring_setup: %w", calls[0].Errno())
	}
	s := &spare{fd: int(calls[0].Ret)}
	_, _ = binary.Decode(data, binary.NativeEndian, &p) // likewise
	if want, _ := r.offsets(); p.Offsets != want || p.SQEntries != r.SQEntries || p.CQEntries != r.CQEntries {
		s.close()
		return nil, errors.New("this kernel lays out the ring differently")
	}
	return s, nil
}

func (s *spare) close() { _ = unix.Close(s.fd) }

// advance brings a spare to r.Position. Its entries are all zero, which is IORING_OP_NOP.
func (r *Ring) advance(ctx context.Context, s *spare) error {
	submit := func(queues, _ []byte) error {
		for s.position != r.Position {
			count := min(r.Position-s.position, r.SQEntries)
			binary.NativeEndian.PutUint32(queues[atSQTail:], s.position+count)
			submitted, err := sys.SubmitUring(s.fd, count)
			if err = cmp.Or(err, ctx.Err()); err != nil {
				return err
			} else if submitted == 0 {
				return errors.New("the new ring accepts no requests")
			}
			s.position += submitted
			binary.NativeEndian.PutUint32(queues[atCQHead:], s.position)
		}
		return r.checkHeader(queues)
	}
	// The kernel would interrupt a thread that has used the ring when the program closes it.
	return sys.OnThread(func() error { return r.withMemory(s.fd, submit) })
}

// fill gives a spare at r.Position the memory of r.
func (r *Ring) fill(s *spare) error {
	return r.withMemory(s.fd, func(queues, entries []byte) error {
		if len(r.Queues) != len(queues) || len(r.Entries) != len(entries) {
			return errDamaged
		}
		copy(queues, r.Queues)
		copy(entries, r.Entries)
		return nil
	})
}
