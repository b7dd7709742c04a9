package rpc_test

import (
	"bytes"
	"encoding/binary"
	"net"
	"reflect"
	"testing"
	"time"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
)

type message interface{ Append([]byte) []byte }

// fuzzDecoder checks that a message with all its fields comes back as it was, that no part of its head is taken for
// a message, and that whatever is decoded can be sent on.
func fuzzDecoder[M message](f *testing.F, full M, decode func([]byte) (M, error), data func(M) []byte) {
	whole := func(m M) []byte { return append(m.Append(nil), data(m)...) }
	if got, err := decode(whole(full)); err != nil || !reflect.DeepEqual(got, full) {
		f.Fatalf("%+v comes back as %+v: %v", full, got, err)
	}
	head := full.Append(nil)
	for n := range head {
		if _, err := decode(head[:n]); err == nil {
			f.Fatalf("%d of %d bytes are a message", n, len(head))
		}
	}
	f.Add(whole(full))
	f.Add(make([]byte, 40))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := decode(b)
		if err != nil {
			return
		}
		if again, err := decode(whole(m)); err != nil || !bytes.Equal(whole(again), whole(m)) {
			t.Fatalf("%+v comes back as %+v: %v", m, again, err)
		}
	})
}

func someLock() lock.Lock {
	return lock.Lock{Node: 1, Owner: 2, Start: 3, End: 1<<64 - 1, PID: 5, Type: lock.Write, Flock: true}
}

func FuzzRequest(f *testing.F) {
	fuzzDecoder(f, &rpc.Request{Op: rpc.Rename, Tag: 1 << 60, File: "a", Dir: "b", ToDir: "c", Other: "d", Name: "e",
		ToName: "\xff", Token: 1, Use: 2, Offset: 3, Length: 4, Flags: 5, Mode: 6, UID: 7, GID: 8, Rdev: 9,
		Time: time.Unix(-10, 999_999_999), Atime: time.Unix(0, 0), Lock: someLock(), Names: []string{"", "f"},
		Claims: []rpc.Held{{File: "g", Token: 2, Use: 1, Lock: someLock()}}, Data: []byte("data")},
		rpc.DecodeRequest, func(r *rpc.Request) []byte { return r.Data })
}

func FuzzReply(f *testing.F) {
	attr := rpc.Attr{Ino: 1, Size: 2, Blocks: 3, Atime: time.Unix(4, 5), Mtime: time.Unix(6, 7), Ctime: time.Unix(8, 9),
		Mode: 10, Nlink: 11, UID: 12, GID: 13, Rdev: 14, Version: 15}
	fuzzDecoder(f, &rpc.Reply{Kind: rpc.Done, Tag: 1, Errno: 2, Clock: 3, Stable: 4, Credit: 5, Count: 6,
		Lock: someLock(), Data: []byte("data"),
		Entries: []rpc.Entry{{}, {Name: "a", File: "b", Attr: attr, Next: 1, Token: 2, Traits: 3, Others: 4}}},
		rpc.DecodeReply, func(r *rpc.Reply) []byte { return r.Data })
}

// A stream gives the messages that are whole in it, and then an error.
func FuzzReceive(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x02ab\x00\x00\x00\x00\x00\x00\x00\x03c"))
	f.Add([]byte("\x00\x00\x00\x01a\xff\xff\xff\xffb"))
	f.Add([]byte("\x00\x00\x00\x01"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		ours, theirs := net.Pipe()
		written := make(chan struct{})
		go func() {
			defer close(written)
			theirs.Write(stream)
			theirs.Close()
		}()
		c := rpc.NewConn(ours)
		defer func() { c.Close(); <-written }()
		for rest, buf := stream, []byte(nil); ; {
			var err error
			buf, err = c.Receive(buf)
			if len(rest) < 4 || int(binary.BigEndian.Uint32(rest)) > len(rest)-4 {
				if err == nil {
					t.Fatalf("%x is taken for the message %x", rest, buf)
				}
				return
			}
			end := 4 + int(binary.BigEndian.Uint32(rest))
			if end > rpc.MaxData {
				return
			}
			if err != nil || !bytes.Equal(buf, rest[4:end]) {
				t.Fatalf("%x, want %x: %v", buf, rest[4:end], err)
			}
			rest = rest[end:]
		}
	})
}
