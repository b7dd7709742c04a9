package sysv

import (
	"cmp"
	"context"
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// corrects reports whether this node's kernel may be wrong about an object, which may be named by its index.
func (s *Service) corrects(k *kind, identifier int32, byIndex bool) bool {
	if byIndex {
		identifier = int32(k.control(identifier, k.statAny, make([]byte, k.size)))
	}
	return s.last.has(k.name, identifier) || k == s.kinds[segments] && s.knowsSegment(identifier)
}

// knowsSegment reports whether this node's kernel may be wrong about a segment.
func (s *Service) knowsSegment(identifier int32) bool {
	return s.segments.Knows(identifier) || s.creatorOf(identifier) != 0
}

// creatorOf returns shm_cpid of a segment that has moved here, or 0.
func (s *Service) creatorOf(identifier int32) (pid int32) {
	s.places.read(func(r *record) { pid = r.Creators[segmentOf(identifier)] })
	return pid
}

// correct puts right what the kernel has said of a segment. It fails if ctx ends first.
func (s *Service) correct(ctx context.Context, o *operation, reply *Reply) error {
	if o.nr != unix.SYS_SHMCTL || !o.writes || !s.knowsSegment(o.identifier(reply)) {
		return nil
	}
	d, ok := s.segment(ctx, o.identifier(reply))
	if !ok {
		reply.Value, reply.Out = -int64(unix.EINVAL), nil
		return context.Cause(ctx)
	}
	const offAttached, offDetached, offLastUser, offUsers = 56, 64, 84, 88 // in struct shmid64_ds
	out := reply.GetOut()
	binary.NativeEndian.PutUint64(out[offAttached:], uint64(d.Atime))
	binary.NativeEndian.PutUint64(out[offDetached:], uint64(d.Dtime))
	binary.NativeEndian.PutUint32(out[offSegmentCreator:], uint32(d.Cpid))
	binary.NativeEndian.PutUint32(out[offLastUser:], uint32(d.Lpid))
	binary.NativeEndian.PutUint64(out[offUsers:], d.Nattch)
	return nil
}

// segment describes one of this node, if it exists.
func (s *Service) segment(ctx context.Context, identifier int32) (d unix.SysvShmDesc, ok bool) {
	_, err := unix.SysvShmCtl(int(identifier), unix.IPC_STAT, &d)
	ok = err == nil && s.segments.Correct(ctx, identifier, &d)
	d.Cpid = cmp.Or(s.creatorOf(identifier), d.Cpid)
	return d, ok
}

// identifier is that of the object of a call of ctl that has written its description: those by index return it.
func (o *operation) identifier(reply *Reply) int32 {
	if int32(o.args[1]) == unix.IPC_STAT {
		return int32(o.args[0])
	}
	return int32(reply.GetValue())
}

// correctLine puts a line of /proc/sysvipc right; it is nil if there is no such object.
func (s *Service) correctLine(ctx context.Context, k *kind, line []byte) []byte {
	o := object{k.name, int32(column(line, columnID))}
	switch {
	case k == s.kinds[queues] && s.last.has(o.kind, o.identifier):
		for i, which := range [...]int{offLastSender, offLastReceiver} {
			told := int32(column(line, columnLastSender+i))
			line = withColumn(line, columnLastSender+i, int64(s.last.right(o, which, told)))
		}
	case k == s.kinds[segments] && s.knowsSegment(o.identifier):
		d, ok := s.segment(ctx, o.identifier)
		if !ok {
			return nil
		}
		line = withColumn(withColumn(line, columnLastUser, int64(d.Lpid)), columnAttached, int64(d.Nattch))
		line = withColumn(line, columnCreator, int64(d.Cpid))
		line = withColumn(withColumn(line, columnTime, d.Atime), columnTime+1, d.Dtime)
	}
	return line
}
