package dlm

import (
	"encoding/binary"
	"slices"
)

// maxRequests is how many requests for POSIX locks a node has open.
const maxRequests = 1536

// A slot is a request, whose first byte, of the version, is 0 if there is none; its answer; the slot that it cancels;
// and a byte that says whether these two are there.
const (
	atAnswer   = requestSize
	atCanceled = atAnswer + requestSize
	atDecided  = atCanceled + 2
	slotSize   = atDecided + 1
)

// queue is the requests that the kernel has handed over and that are not answered, in memory that outlives the daemon.
// That may die between any two writes.
//
// The kernel gives an answer to the oldest request that does not wait, whatever that asked (fs/dlm/plock.c,
// dev_write). So the next request is read only after serve has succeeded: an answer that is given again finds nobody.
type queue []byte

func (q queue) slot(i int) []byte { return q[i*slotSize:][:slotSize] }

// free is where the next request is to be read to; after serve there is such a place.
func (q queue) free() []byte {
	for s := range slices.Chunk(q, slotSize) {
		if s[0] == 0 {
			s[atDecided] = 0
			return s[:requestSize]
		}
	}
	return nil
}

// open is the slots in use: first what is decided or does not wait.
func (q queue) open() []int {
	var first, waiting []int
	for i := range len(q) / slotSize {
		switch s := q.slot(i); {
		case s[0] == 0:
		case s[atDecided] != 0 || !decode(s).Wait:
			first = append(first, i)
		default:
			waiting = append(waiting, i)
		}
	}
	return append(first, waiting...)
}

// serve answers all that need not wait. try carries out a request in the cluster, reply tells the kernel.
func (q queue) serve(w *waiters, try func(request) (request, error), reply func([]byte) error) error {
	defer w.prune(q)
	for _, i := range q.open() {
		s := q.slot(i)
		if s[0] == 0 { // canceled
			continue
		}
		if s[atDecided] == 0 {
			if err := q.decide(i, w, try); err != nil {
				return err
			}
		}
		if s[atDecided] == 0 {
			continue
		}
		answer := decode(s[atAnswer:])
		if answer.Op == opCancel && answer.Result == 0 {
			q.slot(int(binary.NativeEndian.Uint16(s[atCanceled:])))[0] = 0
		}
		if answer.Flags&flagClose == 0 {
			if err := reply(s[atAnswer:atCanceled]); err != nil {
				return err
			}
		}
		s[0] = 0
	}
	return nil
}

// decide notes the answer in a slot, unless its request has to wait.
func (q queue) decide(slot int, w *waiters, try func(request) (request, error)) (err error) {
	s := q.slot(slot)
	r := decode(s)
	answer := r.answer(notFound)
	if r.Op == opCancel {
		meant := r
		meant.Op, meant.Wait = opLock, true
		for _, i := range q.open() {
			if decode(q.slot(i)) == meant {
				binary.NativeEndian.PutUint16(s[atCanceled:], uint16(i))
				answer = r.answer(0)
			}
		}
	} else if answer, err = try(r); err != nil {
		return err
	}
	if r.Wait && answer.Result == busy {
		if q.free() != nil && w.admit(slot, r.PID) { // an unlock must always find a slot
			return nil
		}
		answer = r.answer(noRoom)
	}
	answer.encode(s[atAnswer:])
	s[atDecided] = 1
	return nil
}
