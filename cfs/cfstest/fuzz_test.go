package cfstest_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/server"
	"ssi/cfs/token"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// recipeSize is how many bytes make a request. Most choose among few values: chance finds no signed handle.
const recipeSize = 10

func requestOf(b []byte, files []rpc.Handle, outside string) rpc.Request {
	names := []string{"f", "d", "link", "fifo", "new", "", ".", "..", "../outside", outside, rpc.StateDir, "user.x",
		"trusted.m", "system.posix_acl_default", "a\x00b", strings.Repeat("n", 256)}
	numbers := []uint64{0, 1, 2, 3, 4096, rpc.MaxData, rpc.MaxData + 1, 1 << 31, 1 << 32, 1 << 62, 1<<63 - 1, 1 << 63,
		1<<64 - 1, 8, 16, 100}
	file := func(i byte) rpc.Handle { return files[int(i)%len(files)] }
	r := rpc.Request{Op: rpc.Op(b[0] % 32), File: file(b[1] & 15), Other: file(b[1] >> 4), Dir: file(b[2] & 15),
		ToDir: file(b[2] >> 4), Name: names[b[3]&15], ToName: names[b[3]>>4], Offset: numbers[b[4]&15],
		Length: numbers[b[4]>>4], Flags: uint32(b[5]), Mode: uint32(b[6])<<8 | 0o644, Token: token.Mode(b[7] & 3),
		Use: rpc.Use(b[7] >> 5), UID: uint32(numbers[b[8]&15]), Time: time.Unix(int64(numbers[b[8]>>4]), 0),
		Data: []byte(names[b[9]&15])}
	r.Names = []string{r.Name, r.ToName}
	r.Lock = lock.Lock{Type: lock.Type(r.Token), Owner: uint64(b[9] >> 6), Start: r.Offset, End: r.Length, Flock: b[9]&16 != 0}
	r.Claims = []rpc.Held{{File: r.File, Token: r.Token, Use: r.Use}, {File: r.Dir, Lock: r.Lock}}
	return r
}

// Whatever a client sends, the server neither fails nor hangs, touches nothing outside of the export, serves the next
// client, and leaves what the next server can start with.
func FuzzServer(f *testing.F) {
	cfstest.NeedNamespace(f)
	for op := range byte(rpc.Rename + 2) {
		for _, rest := range []string{"\x02\x11\x40\x10\x00\x80\x02\x00\x00", "\x04\x31\x42\xcc\x09\xa0\x01\xcc\x09"} {
			f.Add(op%5 == 0, append([]byte{op}, rest...), []byte(nil))
		}
	}
	f.Add(false, []byte(nil), framed(rpc.Request{Op: rpc.Statfs}))
	f.Fuzz(func(t *testing.T, replay bool, recipes, raw []byte) {
		base := t.TempDir()
		testkit.Must(t, unix.Mount("tmpfs", base, "tmpfs", 0, "size=8m,nr_inodes=200"))
		defer unix.Unmount(base, unix.MNT_DETACH)
		export, outside := base+"/export", testkit.WriteFile(t, base+"/outside", "outside", 0o644)
		testkit.WriteFile(t, export+"/f", "text", 0o644)
		testkit.Must(t, errors.Join(os.Mkdir(export+"/d", 0o755), os.Symlink(outside, export+"/link"),
			unix.Mkfifo(export+"/fifo", 0o644)))
		var before, after unix.Stat_t
		testkit.Must(t, unix.Stat(outside, &before))

		withServer(t, export, func(connect func(id.Node) *stray, srv *server.Server) {
			s := connect(1).join(1, 0)
			files := []rpc.Handle{"", s.root, s.find("f"), s.find("d"), s.find("link"), s.find("fifo"), "\x08no handle at all"}
			for _, h := range files[1:6] {
				s.acquire(h, token.Write)
			}
			if replay {
				next := connect(1)
				next.tag = s.tag
				s = next
				s.must(helloOf(1, rpc.Resume))
			}
			ended := make(chan error)
			go func() {
				var err error
				for err == nil {
					_, err = readReply(s.conn)
				}
				ended <- err
			}()
			for recipe := range slices.Chunk(recipes[:min(len(recipes)/recipeSize, 50)*recipeSize], recipeSize) {
				s.send(requestOf(recipe, files, outside))
			}
			if !bytes.Contains(raw, []byte("/")) { // a path that chance has made might be one of this computer
				s.conn.Write(raw)
			}
			s.conn.(*net.UnixConn).CloseWrite()
			if err := <-ended; errors.Is(err, rpc.ErrGarbled) || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("the answers end with: %v", err)
			}
			srv.Evict(1)
			s = connect(2).join(1, 0)
			s.acquire(s.root, token.Write)
			s.must(rpc.Request{Op: rpc.List, File: s.root, Length: 100})
		})
		withServer(t, export, func(func(id.Node) *stray, *server.Server) {})
		if testkit.Must(t, unix.Stat(outside, &after)); after != before || len(sortedNames(t, base)) != 2 {
			t.Fatalf("outside of the export are %q; %+v has become %+v", sortedNames(t, base), before, after)
		}
	})
}

// withServer runs a server in this process while use does.
func withServer(t *testing.T, dir string, use func(connect func(id.Node) *stray, srv *server.Server)) {
	srv, err := server.Open(server.Config{Dir: dir, Log: slog.New(slog.DiscardHandler)})
	testkit.Must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- srv.Run(ctx) }()
	defer func() {
		cancel()
		testkit.Must(t, testkit.Receive(t, "the end of the server", ended))
	}()
	use(func(node id.Node) *stray {
		ours, file := testkit.Pair(t, unix.SOCK_STREAM)
		theirs, err := net.FileConn(file)
		testkit.Must(t, errors.Join(err, file.Close()))
		go srv.Serve(node, theirs) // Run waits for it
		return strayOn(t, ours)
	}, srv)
}
