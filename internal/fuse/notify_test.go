package fuse

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"ssi/internal/testkit"

	"golang.org/x/sys/unix"
)

// stored is a store that is mounted at dir, and its memory.
func stored(t testing.TB, ask Terms, options string) (conn *Conn, dir, path string, mem []byte, server *child) {
	t.Helper()
	conn, dir = mounted(t, ask)
	path = testkit.Dir(t)
	testkit.Must(t, unix.Mount("tmpfs", path, "tmpfs", 0, "size=64m"))
	t.Cleanup(func() { _ = unix.Unmount(path, unix.MNT_DETACH) })
	path += "/memory"
	mem, err := storage(path)
	testkit.Must(t, err)
	return conn, dir, path, mem, start(t, "store "+path+" "+options, conn)
}

// A large write whose server is killed in the middle of it is whole.
func TestKilledInWrite(t *testing.T) {
	conn, dir, path, mem, first := stored(t, Terms{MaxWrite: 1 << 20}, "half")
	want := make([]byte, storeSize)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(want)
	source := testkit.WriteFile(t, t.TempDir()+"/source", want, 0o600)
	writer := exec.Command("dd", "if="+source, "of="+dir+"/file", "bs=16M", "conv=fsync", "status=none") // in the namespace of this thread
	writer.Stderr = os.Stderr
	testkit.Must(t, writer.Start())
	first.says(t, "half")
	first.kill()
	start(t, "store "+path+" ", conn)
	if err := writer.Wait(); err != nil {
		t.Errorf("the writer: %v", err)
	}
	if !bytes.Equal(mem[storePage:], want) {
		t.Error("the file is not what was written")
	}
}

// ServeInline returns with its context though it sleeps in the kernel, and leaves the connection to the next server.
func TestServeInlineEnds(t *testing.T) {
	conn, _ := mounted(t, Terms{})
	for range 2 {
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() { served <- conn.ServeInline(ctx, func(r *Request) { r.Error(unix.ENOSYS) }, func() {}) }()
		testkit.Eventually(t, "it waits for a request", func() bool {
			threads, _ := filepath.Glob("/proc/self/task/*/syscall")
			return slices.ContainsFunc(threads, func(path string) bool {
				var number, fd int
				call, _ := os.ReadFile(path)
				n, _ := fmt.Sscan(string(call), &number, &fd)
				file, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
				return n == 2 && number == unix.SYS_READ && file == "/dev/fuse"
			})
		})
		cancel()
		testkit.Must(t, testkit.Receive(t, "it returns", served))
	}
}

// counted is what a store counted.
func counted(t testing.TB, dir string) (s unix.Statfs_t) {
	t.Helper()
	testkit.Must(t, unix.Statfs(dir, &s))
	return s
}

// A Write is as long as was agreed, and so many reads that nobody waits for come at once.
func TestTerms(t *testing.T) {
	for _, ask := range []Terms{{}, {MaxWrite: 128 << 10, Background: 5, Flags: AsyncDirect}, {MaxWrite: 1 << 20, Background: 2, Flags: AsyncDirect}} {
		t.Run(fmt.Sprint(ask.MaxWrite), func(t *testing.T) {
			conn, dir, _, _, _ := stored(t, ask, fmt.Sprintf("together=%d", max(ask.Background, 1)))
			if got := conn.Terms(); got.MaxWrite != max(ask.MaxWrite, MinWrite) || got.Minor < 40 || got.Flags&always != always {
				t.Errorf("agreed on %+v", got)
			}
			fd, err := unix.Open(dir+"/file", unix.O_RDWR, 0)
			testkit.Must(t, err)
			defer unix.Close(fd)
			_, err = unix.Write(fd, make([]byte, 4<<20))
			testkit.Must(t, err)
			if n := counted(t, dir).Files; n != uint64(max(ask.MaxWrite, MinWrite)) {
				t.Errorf("the longest of the writes has %d bytes", n)
			}
			if ask.Background == 0 {
				return
			}
			direct, err := unix.Open(dir+"/file", unix.O_RDONLY|unix.O_DIRECT, 0)
			testkit.Must(t, err)
			defer unix.Close(direct)
			_, err = unix.Pread(direct, make([]byte, 4<<20), 0)
			testkit.Must(t, err)
			if n := counted(t, dir).Ffree; n != uint64(ask.Background) {
				t.Errorf("%d reads at once", n)
			}
		})
	}
}

// since reports whether an error is that of a kernel before the one that knows a notification.
func since(t *testing.T, version string, err error) bool {
	t.Helper()
	if errors.Is(err, unix.EINVAL) {
		t.Logf("not before Linux %s", version)
		return false
	}
	testkit.Must(t, err)
	return true
}

// What the kernel believes of names changes when it is told so.
func TestNotifyNames(t *testing.T) {
	conn, dir, _, _, server := stored(t, Terms{}, "")
	look := func(want uint64) {
		t.Helper()
		before := counted(t, dir).Blocks
		var st unix.Stat_t
		testkit.Must(t, unix.Lstat(dir+"/file", &st))
		if n := counted(t, dir).Blocks - before; n != want {
			t.Errorf("%d lookups, want %d", n, want)
		}
	}
	look(1)
	look(0)
	testkit.Must(t, conn.Expire(1, "file"))
	look(1)
	testkit.Must(t, conn.InvalidateEntry(1, "file"))
	look(1)
	look(0)
	if since(t, "6.16", conn.ExpireAll()) {
		look(1)
	}
	watch, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	testkit.Must(t, err)
	defer unix.Close(watch)
	_, err = unix.InotifyAddWatch(watch, dir+"/file", unix.IN_DELETE_SELF)
	testkit.Must(t, err)
	testkit.Must(t, conn.Deleted(1, storeFile, "file"))
	if n, err := unix.Read(watch, make([]byte, 512)); n < unix.SizeofInotifyEvent {
		t.Errorf("who watches the file is told nothing: %v", err)
	}
	server.says(t, fmt.Sprint("forgotten ", storeFile))
	look(1)
	if since(t, "6.18", conn.Prune(storeFile)) {
		server.says(t, fmt.Sprint("forgotten ", storeFile))
	}
	for _, err := range []error{conn.Expire(1, "unknown"), conn.Invalidate(77, false), conn.Wake(77)} {
		testkit.Must(t, err)
	}
	if err := conn.Deleted(1, 78, "unknown"); !errors.Is(err, unix.ENOENT) {
		t.Errorf("a name that the kernel does not have is deleted: %v", err)
	}
}

// So does what is in the page cache.
func TestNotifyData(t *testing.T) {
	conn, dir, _, mem, server := stored(t, Terms{Flags: ExplicitInvalData}, "")
	fd, err := unix.Open(dir+"/file", unix.O_RDWR, 0)
	testkit.Must(t, err)
	defer unix.Close(fd)
	_, err = unix.Write(fd, []byte("before"))
	testkit.Must(t, err)
	read := func(want string) {
		t.Helper()
		b := make([]byte, 64)
		if n, err := unix.Pread(fd, b, 0); err != nil || string(b[:n]) != want {
			t.Errorf("read %q, %v, want %q", b[:n], err, want)
		}
	}
	read("before")
	copy(mem[storePage:], "behind")
	read("before")
	testkit.Must(t, conn.Store(storeFile, 2, []byte("side")))
	read("beside")
	testkit.Must(t, conn.Retrieve(7, storeFile, 1, 100))
	server.says(t, `retrieved 7 "eside"`)
	if err := conn.Retrieve(8, 77, 0, 100); !errors.Is(err, unix.ENOENT) {
		t.Errorf("what the kernel has of an unknown file: %v", err)
	}
	testkit.Must(t, conn.InvalidateRange(storeFile, 0, 4096))
	read("behind")
}

// Who polls is woken up.
func TestNotifyPoll(t *testing.T) {
	conn, dir, _, _, server := stored(t, Terms{}, "")
	fd, err := unix.Open(dir+"/file", unix.O_RDONLY, 0)
	testkit.Must(t, err)
	defer unix.Close(fd)
	got := make(chan int16, 1)
	go func() {
		p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		_, _ = unix.Poll(p, int(testkit.Patience.Milliseconds()))
		got <- p[0].Revents
	}()
	var key uint64
	if server.out.Scan(); true {
		_, err = fmt.Sscanf(server.out.Text(), "poll %d", &key)
		testkit.Must(t, err)
	}
	testkit.Must(t, conn.Wake(key))
	if events := testkit.Receive(t, "poll", got); events != unix.POLLIN {
		t.Errorf("poll tells %#x", events)
	}
}

// A file that passes through is read and written without the server.
func TestPassthrough(t *testing.T) {
	conn, mount := mounted(t, Terms{Flags: Passthrough})
	file := testkit.WriteFile(t, testkit.Dir(t)+"/file", "behind", 0o600)
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	testkit.Must(t, err)
	defer f.Close()
	backing, err := conn.Back(f)
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOPNOTSUPP) {
		t.Skipf("the kernel does not pass through: %v", err)
	}
	testkit.Must(t, err)
	start(t, fmt.Sprintf("through %d", backing), conn)
	fd, err := unix.Open(mount+"/file", unix.O_RDWR, 0)
	testkit.Must(t, err)
	defer unix.Close(fd)
	b := make([]byte, 6)
	if _, err := unix.Pread(fd, b, 0); err != nil || string(b) != "behind" {
		t.Errorf("read %q, %v", b, err)
	}
	_, err = unix.Pwrite(fd, []byte("before"), 0)
	testkit.Must(t, err)
	if b, err := os.ReadFile(file); err != nil || string(b) != "before" {
		t.Errorf("the file behind has %q, %v", b, err)
	}
	testkit.Must(t, conn.Unback(backing))
	if err := conn.Unback(backing); !errors.Is(err, unix.ENOENT) {
		t.Errorf("it is forgotten twice: %v", err)
	}
}
