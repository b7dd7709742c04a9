package sysv

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/sys"
)

// Offsets in the structures of IPC_STAT.
const (
	offKey, offOperated                     = 0, 48          // sem_otime
	offReceived, offQueueBytes, offMessages = 56, 72, 80     // msg_rtime, msg_cbytes, msg_qnum
	offQueueLimit                           = 88             // msg_qbytes
	offSegmentSize, offSegmentCreator       = 48, 80         // shm_segsz, shm_cpid
	removedMode, lockedMode                 = 0o1000, 0o2000 // SHM_DEST, SHM_LOCKED
	shmLock                                 = 11             // SHM_LOCK
)

// A queue can move if it has at most so many bytes and messages.
const maxMovedBytes, maxMovedMessages = 8 << 20, 1 << 15

func word32(b []byte, at int) uint32 { return binary.NativeEndian.Uint32(b[at:]) }

func word64(b []byte, at int) uint64 { return binary.NativeEndian.Uint64(b[at:]) }

// contents is the state of an object, without the pages of a segment.
type contents struct {
	Description []byte           // the structure of IPC_STAT
	Values      []byte           // of GETALL
	Messages    [][]byte         // each begins with its type
	LastUsers   map[int]int32    // see lastUsers
	Segment     unix.SysvShmDesc // with the corrections
}

// failure returns the error in the result of a system call, if any.
func failure(what string, result int64) error {
	if result < 0 {
		return refusal("%s: %w", what, unix.Errno(-result))
	}
	return nil
}

// capture reads an object from the kernel. It leaves Segment empty.
func (s *Service) capture(o object) (c contents, _ error) {
	if c.Description, c.LastUsers = o.describe(), map[int]int32{}; c.Description == nil {
		return c, refusal("it has been removed")
	}
	switch o.place() {
	case semaphores:
		c.Values = make([]byte, 2*countOf(c.Description))
		for i := range countOf(c.Description) {
			c.LastUsers[i] = s.last.right(o, i, int32(max(o.kernelPID(i), 0)))
		}
		return c, failure("read its values", s.kinds[semaphores].control(o.identifier, call.GetAll, c.Values))
	case queues:
		for _, at := range [...]int{offLastSender, offLastReceiver} {
			c.LastUsers[at] = s.last.right(o, at, int32(word32(c.Description, at)))
		}
		size, count := word64(c.Description, offQueueBytes), word64(c.Description, offMessages)
		if size > maxMovedBytes || count > maxMovedMessages {
			return c, refusal("it has too many messages")
		}
		room := make([]byte, typeSize+longest(size))
		for i := range count {
			args := [6]uint64{uint64(o.identifier), 0, uint64(len(room) - typeSize), i, unix.IPC_NOWAIT | msgCopy}
			n := system(unix.SYS_MSGRCV, args, 1, room)
			if n < 0 {
				return c, failure("read its messages", n)
			}
			c.Messages = append(c.Messages, slices.Clone(room[:typeSize+n]))
		}
	}
	return c, nil
}

// digest changes if an object is used. IPC_SET does not change it.
func (c contents) digest(o object) []byte {
	if o.place() == segments {
		c.Values = c.Description[offSegmentCreator:] // with shm_lpid and shm_nattch
	}
	c.Description, c.Segment = nil, unix.SysvShmDesc{}
	text, _ := json.Marshal(c) // cannot fail
	sum := sha256.Sum256(text)
	return sum[:]
}

// checkRoom fails if this node's kernel cannot give an object its identifier and key.
func (s *Service) checkRoom(o object, description []byte) error {
	k := s.kinds[o.place()]
	if other := k.control(indexOf(o.identifier), k.statAny, make([]byte, k.size)); other >= 0 {
		return refusal("object %d on node %d has the same index in the kernel", other, s.host.Self)
	} else if other, has := k.find(int32(word32(description, offKey))); has {
		return refusal("object %d on node %d has the same key", other, s.host.Self)
	}
	return nil
}

// createCopy creates an empty object with the identifier, key and creator of the original. It has no permissions,
// because the kernel of its home node would not wait for the commit.
func (s *Service) createCopy(ctx context.Context, o object, description []byte) error {
	k, key := s.kinds[o.place()], int32(word32(description, offKey))
	if key != unix.IPC_PRIVATE {
		release, err := k.keys.Receive(ctx, keyName(key))
		if err != nil {
			return err
		}
		defer release()
	}
	get := &operation{nr: k.get, args: [6]uint64{uint64(key)}}
	switch o.place() {
	case semaphores:
		get.args[1] = uint64(countOf(description))
	case segments:
		get.args[1] = word64(description, offSegmentSize)
	}
	get.args[k.flags] = unix.IPC_CREAT | unix.IPC_EXCL
	select {
	case k.turn <- struct{}{}:
		defer func() { <-k.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := s.checkRoom(o, description); err != nil {
		return err
	} else if k.nextID() >= 0 {
		return refusal("%s is set on node %d", k.nextIDPath(), s.host.Self)
	} else if err := os.WriteFile(k.nextIDPath(), strconv.AppendInt(nil, int64(o.identifier), 10), 0); err != nil {
		return fmt.Errorf("choose its identifier: %w", err)
	}
	defer k.spend(o.identifier)
	reply, err := s.deputies.run(context.WithoutCancel(ctx), job{operation: get,
		who: sys.Identity{EUID: word32(description, offCreatorUID), EGID: word32(description, offCreatorGID)}})
	if made := reply.GetValue(); err != nil {
		return err
	} else if made >= 0 && made != int64(o.identifier) { // a service has created an object meanwhile
		k.control(int32(made), unix.IPC_RMID, nil)
		return refusal("its identifier is not available on node %d", s.host.Self)
	}
	return failure("create it", reply.GetValue())
}

// spend keeps the next object from getting an identifier that was chosen for another.
func (l layout) spend(identifier int32) {
	if l.nextID() != int64(identifier) {
		return
	}
	if made := system(l.get, [6]uint64{unix.IPC_PRIVATE, 1}, 0, nil); made >= 0 {
		l.control(int32(made), unix.IPC_RMID, nil)
	}
}

// fill gives a new set or queue its contents. Times that were set become the present.
func (s *Service) fill(o object, c contents) (err error) {
	k, identifier := s.kinds[o.place()], uint64(o.identifier)
	check := func(what string, result int64) {
		if err == nil {
			err = failure(what, result)
		}
	}
	send := func(message []byte) {
		args := [6]uint64{identifier, 0, uint64(len(message) - typeSize), unix.IPC_NOWAIT}
		check("copy a message", system(unix.SYS_MSGSND, args, 1, message))
	}
	if o.place() == semaphores {
		if word64(c.Description, offOperated) != 0 { // programs take that to mean that the set is initialized
			zero := make([]byte, operationSize)
			binary.NativeEndian.PutUint16(zero[offFlags:], unix.IPC_NOWAIT)
			check("operate on it", system(unix.SYS_SEMOP, [6]uint64{identifier, 0, 1}, 1, zero))
		}
		check("set its values", k.control(o.identifier, call.SetAll, c.Values))
	} else {
		roomy := slices.Clone(c.Description)
		binary.NativeEndian.PutUint32(roomy[offMode:], 0)
		binary.NativeEndian.PutUint64(roomy[offQueueLimit:],
			max(word64(roomy, offQueueLimit), word64(roomy, offQueueBytes), word64(roomy, offMessages), 1))
		check("set its size", k.control(o.identifier, unix.IPC_SET, roomy))
		if word64(c.Description, offReceived) != 0 {
			empty := binary.NativeEndian.AppendUint64(nil, 1)
			send(empty)
			args := [6]uint64{identifier, 0, 0, 0, unix.IPC_NOWAIT}
			check("receive from it", system(unix.SYS_MSGRCV, args, 1, empty))
		}
		for _, message := range c.Messages {
			send(message)
		}
	}
	s.last.mu.Lock()
	defer s.last.mu.Unlock()
	s.last.addDeputy(os.Getpid())
	clear(s.last.recent[:])
	for which, pid := range c.LastUsers {
		s.last.store(o.region(), which, pid)
	}
	return err
}

// setAttributes gives an object the owner, mode and limit in a description, and removes it if that says so.
func setAttributes(o object, description []byte) error {
	l, mode := layouts()[o.place()], word32(description, offMode)
	err := failure("set its owner and mode", l.control(o.identifier, unix.IPC_SET, slices.Clone(description)))
	if o.place() == segments && mode&lockedMode != 0 {
		l.control(o.identifier, shmLock, nil) // only keeps its pages from being swapped
	}
	if mode&removedMode != 0 {
		l.control(o.identifier, unix.IPC_RMID, nil) // fails only if it has been removed
	}
	return err
}
