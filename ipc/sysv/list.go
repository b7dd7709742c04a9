package sysv

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/gate"
	"ssi/internal/id"
)

// listTime is how long other nodes have to tell their objects for /proc/sysvipc, before reading it fails.
const listTime = 2 * time.Second

// Columns of the files in /proc/sysvipc; see proc_sysvipc(5).
const (
	columnMode                                    = 2
	columnID                                      = 1
	columnCount                                   = 3 // of sem
	columnBytes, columnMessages, columnLastSender = 3, 4, 5
	columnSize, columnResident, columnSwapped     = 3, 14, 15
	columnCreator                                 = 4        // of shm
	columnLastUser, columnAttached, columnTime    = 5, 6, 11 // of shm, too
)

// column is a number in a line of these, or 0.
func column(line []byte, n int) int64 {
	if all := bytes.Fields(line); n < len(all) {
		v, _ := strconv.ParseInt(string(all[n]), 10, 64)
		return v
	}
	return 0
}

// withColumn is a line with another number in a column.
func withColumn(line []byte, n int, v int64) []byte {
	start, end := 0, 0
	for range n + 1 {
		start = end
		word := start + len(line[start:]) - len(bytes.TrimLeft(line[start:], " "))
		end = word + max(0, bytes.IndexAny(line[word:], " \n"))
	}
	return slices.Concat(line[:start], fmt.Appendf(nil, " %*d", max(0, end-start-1), v), line[end:])
}

// lines is this node's file of a kind: its head, and its objects.
func (s *Service) lines(ctx context.Context, k *kind) (lines [][]byte, err error) {
	text, err := os.ReadFile("/proc/sysvipc/" + k.name)
	for line := range bytes.Lines(text) {
		if s.places.hides(object{k.name, int32(column(line, columnID))}) {
			continue
		} else if line = s.correctLine(ctx, k, line); line != nil {
			lines = append(lines, line)
		} else if ctx.Err() != nil { // its attachments could not be counted
			return nil, context.Cause(ctx)
		}
	}
	return lines, err
}

// listHere serves the method List: the objects that other nodes can use.
func (s *Service) listHere(ctx context.Context, r *Request) (*Reply, error) {
	lines, err := s.lines(ctx, s.kindOf(int(r.GetNr())))
	return &Reply{Out: bytes.Join(slices.DeleteFunc(lines, func(line []byte) bool {
		return call.Home(int32(column(line, columnID))) == 0
	}), nil)}, err
}

// elsewhere is the lines of the other nodes.
func (s *Service) elsewhere(ctx context.Context, k *kind) (lines [][]byte, _ error) {
	texts, err := iod.All(s.host, func(n id.Node) ([]byte, error) {
		var reply Reply
		err := s.host.Call(ctx, n, methodList, &Request{Nr: uint32(k.get)}, &reply)
		return reply.GetOut(), err
	})
	for _, n := range slices.Sorted(maps.Keys(texts)) {
		lines = slices.AppendSeq(lines, bytes.Lines(texts[n]))
	}
	return lines, err
}

// file serves api.MethodSysVFile.
func (s *Service) file(ctx context.Context, f api.SysVFile) (api.SysVFile, error) {
	ctx, cancel := context.WithTimeout(ctx, listTime)
	defer cancel()
	for _, k := range s.kinds {
		if k.name == f.Name {
			lines, err := s.lines(ctx, k)
			others, failed := s.elsewhere(ctx, k)
			f.Text = string(bytes.Join(append(lines, others...), nil))
			return f, errors.Join(err, failed)
		}
	}
	return f, errno.New(errno.NotFound, "", s.host.Self, "/proc/sysvipc has no file %q", f.Name)
}

// objects serves api.MethodSysV.
func (s *Service) objects(ctx context.Context, _ struct{}) (all api.SysVObjects, _ error) {
	for place, k := range s.kinds {
		lines, err := s.lines(ctx, k)
		if err != nil {
			return all, err
		}
		for _, line := range lines[min(1, len(lines)):] {
			mode, _ := strconv.ParseUint(string(bytes.Fields(line)[columnMode]), 8, 32)
			o := api.SysVObject{Kind: k.name, Key: int32(column(line, 0)), ID: int32(column(line, columnID)),
				Mode: uint32(mode) & 0o777, UID: uint32(column(line, [...]int{4, 7, 7}[place]))}
			switch place {
			case semaphores:
				o.Count = column(line, columnCount)
			case queues:
				o.Count, o.Bytes = column(line, columnMessages), column(line, columnBytes)
			case segments:
				o.Count, o.Bytes = column(line, columnAttached), column(line, columnSize)
			}
			all.Objects = append(all.Objects, o)
		}
	}
	return all, nil
}

// info handles IPC_INFO, which tells the limits of this node, and SEM_INFO, MSG_INFO and SHM_INFO, which tell what all
// have together. Each returns the highest index. For the thread that asks, the indexes above those of this node's
// kernel mean the objects of the others from then on.
func (s *Service) info(ctx context.Context, c *gate.Call, k *kind, command int32) {
	if c.LocalView() {
		return
	}
	c.Aside()
	lines, err := s.elsewhere(ctx, k)
	if err != nil {
		s.fail(ctx, c, err)
		return
	}
	sizes := [...]int{semaphores: 40, queues: 32, segments: 48} // struct seminfo, msginfo, shm_info
	place, _ := placeOf(k.ctl)
	if command == call.IPCInfo {
		sizes[segments] = 72 // struct shminfo64
	}
	sums := make([]byte, sizes[place])
	highest := k.control(0, command, sums)
	var identifiers []int32
	for _, line := range lines {
		identifiers = append(identifiers, int32(column(line, columnID)))
		if command != call.IPCInfo {
			addTo(sums, place, line)
		}
	}
	if s.indexes.put(c.TID, k, int32(highest)+1, identifiers); highest >= 0 && len(lines) > 0 {
		c.Answer(highest+int64(len(lines)), c.Write(c.Args[k.command+1], sums))
	}
}

// addTo counts an object into the structure of info.
func addTo(sums []byte, place int, line []byte) {
	integer := func(at int, v int64) {
		binary.NativeEndian.PutUint32(sums[at:], binary.NativeEndian.Uint32(sums[at:])+uint32(v))
	}
	pages := func(at int, bytes int64) {
		size := int64(unix.Getpagesize())
		binary.NativeEndian.PutUint64(sums[at:], binary.NativeEndian.Uint64(sums[at:])+uint64((bytes+size-1)/size))
	}
	switch place {
	case semaphores:
		integer(28, 1)                         // semusz
		integer(36, column(line, columnCount)) // semaem
	case queues:
		integer(0, 1)                            // msgpool
		integer(4, column(line, columnMessages)) // msgmap
		integer(24, column(line, columnBytes))   // msgtql
	case segments:
		integer(0, 1)                           // used_ids
		pages(8, column(line, columnSize))      // shm_tot
		pages(16, column(line, columnResident)) // shm_rss
		pages(24, column(line, columnSwapped))  // shm_swp
	}
}

// maxIndexes is for how many threads at a time indexes mean objects of other nodes.
const maxIndexes = 64

// indexes is what the indexes above those of the kernel mean to the threads that have asked for the highest.
type indexes struct {
	mu   sync.Mutex
	told []told // the newest last
}

type told struct {
	tid         int
	kind        *kind
	first       int32
	identifiers []int32
}

func (x *indexes) put(tid int, k *kind, first int32, identifiers []int32) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.told = slices.DeleteFunc(x.told, func(t told) bool { return t.tid == tid && t.kind == k })
	if len(identifiers) > 0 {
		x.told = append(x.told[max(0, len(x.told)+1-maxIndexes):], told{tid, k, first, identifiers})
	}
}

// identifier is the object of another node that an index means, or else the index. The kernel takes an identifier for
// an index, too.
func (x *indexes) identifier(tid int, k *kind, index int32) int32 {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, t := range x.told {
		if t.tid == tid && t.kind == k && index >= t.first && int(index-t.first) < len(t.identifiers) {
			return t.identifiers[index-t.first]
		}
	}
	return index
}

// sweep forgets the threads that have ended.
func (x *indexes) sweep() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.told = slices.DeleteFunc(x.told, func(t told) bool {
		return unix.Access("/proc/"+strconv.Itoa(t.tid), unix.F_OK) != nil
	})
}
