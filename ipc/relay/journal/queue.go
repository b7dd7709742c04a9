package journal

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// queue describes a list of writes at the end of the file. Each has a 4-byte size.
type queue struct {
	head, tail int64
	pending    int64 // how many writes at the head come from an earlier link, and are to be delivered first
}

func (j *Journal) queueAt() int64 { return int64(len(j.mem)) + j.head.descriptionSize }

// enqueue adds writes to the queue, together with a change.
func (j *Journal) enqueue(writes [][]byte, change func(*Inbound)) error {
	var b []byte
	for _, data := range writes {
		b = append(binary.NativeEndian.AppendUint32(b, uint32(len(data))), data...)
	}
	if _, err := j.file.WriteAt(b, j.queueAt()+j.Inbound().queue.tail); err != nil {
		return fmt.Errorf("keep undelivered data: %w", err)
	}
	j.update(func(in *Inbound) {
		in.queue.tail += int64(len(b))
		change(in)
	})
	return nil
}

// SetPending gives a new Journal the writes that precede all frames.
func (j *Journal) SetPending(writes [][]byte) error {
	return j.enqueue(writes, func(in *Inbound) { in.queue.pending = int64(len(writes)) })
}

// Replayed is Advance for data that is the first pending write.
func (j *Journal) Replayed(data []byte) {
	j.Advance(func(in *Inbound) {
		in.queue.head += 4 + int64(len(data))
		in.queue.pending--
	})
	if q := j.Inbound().queue; q.pending == 0 {
		j.free(int(j.queueAt()), int(q.head))
	}
}

// Spill adds the rest of the current data to the queue. It then counts as written.
func (j *Journal) Spill(rest []byte) error {
	return j.enqueue([][]byte{rest}, func(in *Inbound) {
		in.begun, in.done, in.staged = true, in.done+int64(len(rest)), 0
	})
}

// Queue returns the writes in the queue.
func (j *Journal) Queue() (pending, spilled [][]byte, err error) {
	q := j.Inbound().queue
	b := make([]byte, q.tail-q.head)
	if _, err := j.file.ReadAt(b, j.queueAt()+q.head); err != nil {
		return nil, nil, fmt.Errorf("read undelivered data: %w", err)
	}
	var all [][]byte
	for len(b) >= 4 && int(binary.NativeEndian.Uint32(b)) <= len(b)-4 {
		end := 4 + binary.NativeEndian.Uint32(b)
		all, b = append(all, b[4:end]), b[end:]
	}
	if len(b) > 0 || int(q.pending) > len(all) {
		return nil, nil, errors.New("undelivered data is damaged")
	}
	return all[:q.pending], all[q.pending:], nil
}

// End records that the link is over, so that only the queue and Files.Kept matter. If lost is set, the queue is
// discarded.
func (j *Journal) End(lost bool) {
	j.head.lost.Store(lost)
	j.head.ended.Store(true)
	j.free(align, len(j.mem)-align)
	if lost {
		j.update(func(in *Inbound) { in.queue = queue{} })
		_ = j.file.Truncate(j.queueAt()) // it only frees memory
	}
}

// Ended returns what End has recorded.
func (j *Journal) Ended() (ended, lost bool) { return j.head.ended.Load(), j.head.lost.Load() }
