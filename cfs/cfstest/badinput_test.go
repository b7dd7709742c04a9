package cfstest_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// scene is a directory as two nodes have it, and what was seen in it.
type scene struct {
	*testing.T
	c    *cfstest.Cluster
	a, b string
	disk string // where the local file system below is mounted
	seen []string
}

// note records results; of an error only its number counts.
func (s *scene) note(what string, results ...any) {
	for _, r := range results {
		var e unix.Errno
		if err, ok := r.(error); ok && errors.As(err, &e) {
			r = unix.ErrnoName(e)
		}
		what += fmt.Sprintf(" | %.300s", fmt.Sprint(r))
	}
	s.seen = append(s.seen, what)
	s.c.Alive()
}

// likeExt4 plays a scene on ext4, and on two nodes that have ext4 by CFS. Both must see the same.
func likeExt4(t *testing.T, o cfstest.Options, play func(*scene)) *cfstest.Cluster {
	o.FS, o.Twin = "ext4", true
	c := cfstest.Start(t, o)
	want := &scene{T: t, c: c, a: c.Twin, b: c.Twin, disk: c.Twin}
	got := &scene{T: t, c: c, a: c.Dir(1), b: c.Dir(2), disk: c.Export}
	play(want)
	play(got)
	t.Logf("ext4:\n%.2000s", strings.Join(want.seen, "\n"))
	if len(got.seen) != len(want.seen) {
		t.Errorf("%d results, and %d on ext4", len(got.seen), len(want.seen))
	}
	for i := range min(len(got.seen), len(want.seen)) {
		if got.seen[i] != want.seen[i] {
			t.Errorf("\n CFS: %s\next4: %s", got.seen[i], want.seen[i])
		}
	}
	return c
}

func errorOf[T any](_ T, err error) error { return err }

func sortedNames(t *testing.T, dir string) []string {
	f, err := os.Open(dir)
	testkit.Must(t, err)
	defer f.Close()
	names, err := f.Readdirnames(0)
	testkit.Must(t, err)
	slices.Sort(names)
	return names
}

func (s *scene) noteContent(what, path string) {
	text, err := os.ReadFile(path)
	s.note(what, len(text), string(text), err)
}

func TestOddNames(t *testing.T) {
	var anyBytes []byte
	for b := range byte(255) {
		anyBytes = append(anyBytes, b+1)
	}
	long := strings.Repeat("n", 254)
	names := []string{strings.Replace(string(anyBytes), "/", "_", 1), long + "1", long + "2", long + "12",
		strings.Repeat("n", 1024), strings.Repeat("n", 1025), "...", " ", "\n", "\xff\xfe", "\u00e9", "e\u0301", "a", "A",
		".cfs", ".fuse_hidden0001"}
	c := likeExt4(t, cfstest.Options{}, func(s *scene) {
		a, b := s.a+"/d/", s.b+"/d/"
		testkit.Must(t, os.Mkdir(a, 0o755))
		for i, name := range names {
			what := fmt.Sprintf("%.8q (%d bytes): ", name, len(name))
			s.note(what+"stat", errorOf(os.Lstat(b+name)))
			s.note(what+"mkdir, rmdir", unix.Mkdir(a+name, 0o755), unix.Rmdir(b+name))
			s.note(what+"symlink", unix.Symlink(name, b+name))
			target, err := os.Readlink(a + name)
			s.note(what+"readlink, unlink", target == name, err, unix.Unlink(a+name))
			s.note(what+"mknod, unlink", unix.Mknod(a+name, unix.S_IFIFO, 0), unix.Unlink(a+name))
			s.note(what+"create", os.WriteFile(a+name, []byte{byte(i)}, 0o644))
			s.note(what+"rename", unix.Rename(b+name, b+"other"), os.WriteFile(a+"other", []byte(what), 0o644))
			s.note(what+"link, rename", unix.Link(a+"other", a+name), unix.Unlink(b+name), unix.Rename(a+"other", a+name))
			s.noteContent(what+"read", b+name)
			s.note(what+"xattr", unix.Setxattr(a, "user."+name, []byte(what), 0),
				errorOf(unix.Getxattr(b, "user."+name, nil)), unix.Removexattr(b, "user."+name))
		}
		for _, name := range sortedNames(t, b) {
			s.note("listed", strconv.Quote(name))
		}
	})
	testkit.Must(t, allAgree(c))
}

func TestLongPaths(t *testing.T) {
	likeExt4(t, cfstest.Options{}, func(s *scene) {
		var dirs []int
		for _, dir := range []string{s.a, s.b} {
			f, err := os.Open(dir)
			testkit.Must(t, err)
			defer f.Close()
			dirs = append(dirs, int(f.Fd()))
		}
		a, b := dirs[0], dirs[1]
		for _, length := range []int{255, 31} {
			path := strings.Repeat("d", length)
			for ; len(path)+length < unix.PathMax-1; path += "/" + path[:length] {
				testkit.Must(t, unix.Mkdirat(a, path, 0o755))
			}
			var st unix.Stat_t
			s.note("path", len(path), unix.Mknodat(a, path, unix.S_IFREG|0o644, 0), unix.Fstatat(b, path, &st, 0))
			s.note("a byte more", unix.Fstatat(b, path+"d", &st, 0))
			s.note("a link to it", unix.Symlinkat(path, a, "link"), unix.Fstatat(b, "link", &st, 0))
			buf := make([]byte, 2*unix.PathMax)
			n, err := unix.Readlinkat(b, "link", buf)
			s.note("readlink", n, err, string(buf[:max(n, 0)]) == path, unix.Unlinkat(b, "link", 0))
			s.note("a longer link", unix.Symlinkat(path+"d", a, "link"))
			s.note("into itself", unix.Renameat(b, path[:length], b, path[:len(path)-1]))
			s.note("remove", os.RemoveAll(s.b+"/"+path[:length]), unix.Fstatat(a, path, &st, 0))
		}
		s.note("a loop", unix.Symlinkat("loop", a, "loop"), errorOf(os.Stat(s.b+"/loop")))
	})
}

// What the disk refuses, a client must not have promised.
func TestOddNumbers(t *testing.T) {
	likeExt4(t, cfstest.Options{}, func(s *scene) {
		const ext4Size = 1<<44 - 4096 // of a file at most
		f, err := os.Create(s.a + "/f")
		testkit.Must(t, err)
		defer f.Close()
		fd := int(f.Fd())
		size := func() int64 {
			var st unix.Stat_t
			testkit.Must(t, unix.Stat(s.b+"/f", &st))
			return st.Size
		}
		for _, at := range []int64{1 << 32, ext4Size - 2, ext4Size - 1, ext4Size, 1 << 62, math.MaxInt64 - 2, -1} {
			// Each change after one that has taken the token.
			testkit.Must(t, f.Truncate(0))
			n, err := unix.Pwrite(fd, []byte("xy"), at)
			s.note("write", at, n, err, f.Sync(), size())
			testkit.Must(t, f.Truncate(0))
			s.note("truncate", at, unix.Ftruncate(fd, at), f.Sync(), size())
			testkit.Must(t, f.Truncate(0))
			s.note("fallocate", at, unix.Fallocate(fd, 0, at, 1), f.Sync(), size())
		}
		for _, n := range []int{0, 3000, 5000, 65536, 65537} {
			s.note("xattr", n, unix.Fsetxattr(fd, "user.x", make([]byte, n), 0))
			n, err := unix.Getxattr(s.b+"/f", "user.x", make([]byte, 4000))
			s.note("getxattr", n, err)
		}
		for _, sec := range []int64{0, -1, -1 << 31, -1 << 40, 1 << 33, 1 << 40, math.MaxInt64, -62135596800} {
			s.note("utimes", sec, unix.UtimesNano(s.a+"/f", []unix.Timespec{{Sec: sec}, {Sec: sec}}))
			var here, there unix.Stat_t
			s.note("stat", unix.Fstat(fd, &here), unix.Stat(s.b+"/f", &there), here.Mtim, there.Mtim)
		}
	})
}

// hugeOr is a number of files.
func hugeOr(t *testing.T, huge, usual int) int {
	if os.Getenv("SSI_TEST_CFS_HUGE") != "" {
		return huge
	}
	if os.Getenv(allInside().Env) != "" { // its processors may be emulated
		usual /= 4
	}
	t.Logf("only %d files; make test-all AREA=cfs-huge has %d", usual, huge)
	return usual
}

func TestManyOpenFiles(t *testing.T) {
	files := hugeOr(t, 10_000, 800) // more than the server keeps open
	var limit unix.Rlimit
	if testkit.Must(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)); limit.Cur < uint64(files+200) {
		t.Skipf("skipped: only %d files may be open", limit.Cur)
	}
	c := cfstest.Start(t, cfstest.Options{FS: "ext4"})
	var open []*os.File
	defer func() {
		for _, f := range open {
			f.Close()
			c.Alive()
		}
	}()
	for i := range files {
		f, err := os.Create(fmt.Sprint(c.Dir(1), "/", i))
		testkit.Must(t, err)
		open = append(open, f)
		testkit.Must(t, errorOf(fmt.Fprint(f, i)))
		c.Alive()
	}
	for i := 0; i < files; i += 10 {
		testkit.Must(t, os.Remove(fmt.Sprint(c.Dir(2), "/", i)))
		c.Alive()
	}
	c.Do(cfstest.Kill(cfstest.Server), cfstest.Run(cfstest.Server), cfstest.Kill(1), cfstest.Run(1))
	for i, f := range open {
		want, buf := fmt.Sprint(i, "+"), make([]byte, 16)
		testkit.Must(t, errorOf(f.WriteString("+")))
		if n, err := f.ReadAt(buf, 0); string(buf[:n]) != want {
			t.Fatalf("file %d has %q: %v", i, buf[:n], err)
		}
		if i%10 == 1 {
			if text, err := os.ReadFile(fmt.Sprint(c.Dir(2), "/", i)); string(text) != want {
				t.Fatalf("on the other node file %d has %q: %v", i, text, err)
			}
		}
		c.Alive()
	}
}

func TestHugeDirectory(t *testing.T) {
	files := hugeOr(t, 1_000_000, 1200) // more than a message has
	c := cfstest.Start(t, cfstest.Options{FS: "ext4", Size: 4 << 30, Format: []string{"-N", fmt.Sprint(files + 100_000)},
		Patience: testkit.Patience + time.Duration(files)*time.Millisecond}) // a listing gives no sign of life
	testkit.Must(t, os.Mkdir(c.Dir(1)+"/d", 0o755))
	var names []string
	for i := range files {
		names = append(names, fmt.Sprintf("file %07d", i))
		testkit.Must(t, os.WriteFile(c.Dir(1)+"/d/"+names[i], nil, 0o644))
		c.Alive()
	}
	for node := 1; node <= 2; node++ {
		if got := sortedNames(t, c.Dir(node)+"/d"); !slices.Equal(got, names) {
			t.Fatalf("node %d lists %d names, not the %d that were made", node, len(got), files)
		}
		c.Alive()
	}
	if err := unix.Rmdir(c.Dir(2) + "/d"); !errors.Is(err, unix.ENOTEMPTY) {
		t.Fatalf("rmdir: %v", err)
	}
	// As rm -r does: it removes what it has listed so far, and must get each name once.
	dir, err := os.Open(c.Dir(2) + "/d")
	testkit.Must(t, err)
	defer dir.Close()
	for some, _ := dir.Readdirnames(100); len(some) > 0; some, _ = dir.Readdirnames(100) {
		for _, name := range some {
			testkit.Must(t, unix.Unlink(c.Dir(2)+"/d/"+name))
		}
		c.Alive()
	}
	if _, err := os.Stat(c.Dir(1) + "/d/" + names[files/2]); !errors.Is(err, unix.ENOENT) {
		t.Fatalf("a removed file: %v", err)
	}
	testkit.Must(t, unix.Rmdir(c.Dir(1)+"/d"))
}

// fillFile writes until that fails, and checks that all is there which was taken.
func (s *scene) fillFile(name string, uid int) {
	f, err := os.Create(s.a + "/" + name)
	testkit.Must(s.T, err)
	testkit.Must(s.T, f.Chown(uid, uid))
	var written []byte
	asUID(s.T, uid, func() {
		for step := 0; err == nil && step < 4000; step++ {
			chunk := stamp(make([]byte, 100_000), step)
			var n int
			n, err = f.Write(chunk)
			written = append(written, chunk[:n]...)
			s.c.Alive()
		}
	})
	s.note("fill "+name, err, "sync", f.Sync(), "close", f.Close())
	got, err := os.ReadFile(s.b + "/" + name)
	s.note("read "+name, err, len(written) > 0, sameBytes(got, written, 0))
}

// asUID calls f as a user, on a thread that ends with it.
func asUID(t *testing.T, uid int, f func()) {
	testkit.Must(t, sys.OnThread(func() error {
		if err := become(sys.Credentials{UID: uint32(uid), GID: uint32(uid)}); err != nil {
			return err
		}
		f()
		return nil
	}))
}

func TestFullDisk(t *testing.T) {
	// On the larger one, clients begin by writing behind.
	for _, size := range []int64{16 << 20, 56 << 20} {
		t.Run(fmt.Sprint(size>>20, "MiB"), func(t *testing.T) {
			likeExt4(t, cfstest.Options{Size: size}, func(s *scene) {
				testkit.WriteFile(t, s.a+"/old", "old", 0o644)
				s.fillFile("a user's", 1000)
				s.fillFile("root's", 0) // what ext4 keeps for root
				// Blocks that were set aside for writes under way come free once these are on the disk.
				for i := 0; i < 1000 && os.WriteFile(fmt.Sprint(s.b, "/rest", i), make([]byte, 4096), 0o644) == nil; i++ {
				}
				big := make([]byte, 1<<20)
				s.note("write", os.WriteFile(s.b+"/new", big, 0o644))
				f, err := os.OpenFile(s.b+"/old", os.O_RDWR, 0)
				testkit.Must(t, err)
				s.note("fallocate", unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, 1<<20))
				s.note("overwrite", errorOf(f.WriteString("new")), f.Sync(), f.Close())
				s.note("rename", os.Rename(s.a+"/old", s.a+"/new"))
				s.noteContent("read", s.b+"/new")
				s.note("remove", os.Remove(s.a+"/a user's"))
				testkit.Eventually(t, "the room of a removed file is free", func() bool {
					return os.WriteFile(s.b+"/again", big, 0o644) == nil
				})
			})
		})
	}
}

func TestFullInodeTable(t *testing.T) {
	c := likeExt4(t, cfstest.Options{Size: 128 << 20, Format: []string{"-N", "200"}}, func(s *scene) {
		var err error
		made := 0
		for ; err == nil && made < 1000; made++ {
			err = os.WriteFile(fmt.Sprint([]string{s.a, s.b}[made/50%2], "/", made), []byte("x"), 0o644)
		}
		s.note("create", err, made > 150, "are there", len(sortedNames(t, s.b)) == made-1)
		s.note("others", unix.Mkdir(s.a+"/d", 0o755), unix.Symlink("x", s.b+"/l"), unix.Mkfifo(s.a+"/p", 0o644),
			errorOf(unix.Open(s.b, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o644)))
		s.note("what takes no inode", os.Link(s.a+"/0", s.a+"/link"), os.Rename(s.b+"/1", s.b+"/moved"),
			os.WriteFile(s.a+"/2", make([]byte, 1<<20), 0o644))
		s.note("remove and create", os.Remove(s.a+"/3"), os.WriteFile(s.a+"/new", nil, 0o644))
		s.note("remove", os.Remove(s.a+"/4"))
		testkit.Eventually(t, "the inode of a removed file is free on another node", func() bool {
			return os.WriteFile(s.b+"/newer", nil, 0o644) == nil
		})
	})
	testkit.Must(t, allAgree(c))
}

// limitUser turns on the quotas of users, and gives one so many KiB and inodes (quotactl(2)).
func limitUser(t *testing.T, dir string, uid int, kib, inodes uint64) {
	const quotaOn, setQuota, limits = 0x800002 << 8, 0x800008 << 8, 1 | 4 // for USRQUOTA; QIF_LIMITS
	f, err := os.Open(dir)
	testkit.Must(t, err)
	defer f.Close()
	block := [9]uint64{0: kib, 3: inodes, 8: limits} // struct if_dqblk
	_, _, on := unix.Syscall6(unix.SYS_QUOTACTL_FD, f.Fd(), quotaOn, 0, 0, 0, 0)
	_, _, set := unix.Syscall6(unix.SYS_QUOTACTL_FD, f.Fd(), setQuota, uintptr(uid), uintptr(unsafe.Pointer(&block)), 0, 0)
	if on != 0 && on != unix.EEXIST || set != 0 {
		t.Fatalf("quotactl: %v, %v", on, set)
	}
}

func TestQuota(t *testing.T) {
	if _, err := os.Stat("/sys/module/quota_v2"); err != nil {
		t.Skip("skipped: the module quota_v2 is not loaded; TestMachineKernel has it")
	}
	likeExt4(t, cfstest.Options{Size: 256 << 20, Format: []string{"-O", "quota"}}, func(s *scene) {
		limitUser(t, s.disk, 1000, 512, 0)
		limitUser(t, s.disk, 1001, 0, 5)
		testkit.Must(t, os.Chmod(s.a, 0o777))
		s.fillFile("a user's", 1000)
		info, err := os.Stat(s.b + "/a user's")
		testkit.Must(t, err)
		s.note("within the quota", info.Size() > 400<<10, info.Size() <= 512<<10)
		asUID(t, 1001, func() {
			for i := range 8 {
				s.note("create", os.WriteFile(fmt.Sprint([]string{s.a, s.b}[i%2], "/", i), make([]byte, 100_000), 0o644))
			}
			s.note("mkdir", os.Mkdir(s.a+"/d", 0o755))
			s.note("remove and create", os.Remove(s.a+"/0"), os.WriteFile(s.a+"/new", nil, 0o644))
		})
		s.note("root", os.WriteFile(s.b+"/a user's", make([]byte, 1<<20), 0o644))
		if !strings.Contains(s.seen[0], "EDQUOT") {
			t.Errorf("the quota does not hold: %s", s.seen[0])
		}
	})
}

// writeSynced is the first error of writing a file that must be on the disk.
func writeSynced(path, text string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	return cmp.Or(errorOf(f.WriteString(text)), f.Sync(), f.Close())
}

func remountReadOnly(t *testing.T, dir string) {
	testkit.Eventually(t, "no file is open to write", func() bool {
		return unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, "") == nil
	})
}

func TestReadOnlyRemount(t *testing.T) {
	c := likeExt4(t, cfstest.Options{}, func(s *scene) {
		testkit.Must(t, writeSynced(s.a+"/old", "old"))
		s.c.Do(cfstest.Sync(1))
		remountReadOnly(t, s.disk)
		// Until a client has heard of it, it may learn of the error only by syncing.
		s.note("write", writeSynced(s.a+"/old", "new"))
		s.note("create", writeSynced(s.a+"/new", "new"))
		for _, dir := range []string{s.a, s.b} {
			testkit.Eventually(t, "changes are refused at once", func() bool { return os.Chmod(dir+"/old", 0o644) != nil })
			s.note("changes", unix.Mkdir(dir+"/d", 0o755), unix.Unlink(dir+"/old"), unix.Rename(dir+"/old", dir+"/x"),
				unix.Chmod(dir+"/old", 0), unix.Truncate(dir+"/old", 0), os.WriteFile(dir+"/newer", nil, 0o644))
			s.noteContent("read", dir+"/old")
			s.note("list", sortedNames(t, dir))
		}
		testkit.Must(t, unix.Mount("", s.disk, "", unix.MS_REMOUNT, ""))
		s.note("write again", writeSynced(s.b+"/new", "new"))
		s.noteContent("read", s.a+"/new")
	})
	testkit.Must(t, allAgree(c))
}

// A write that fails after its program was told otherwise is reported to that program, whoever else is told.
func TestLateErrorReachesTheWriter(t *testing.T) {
	c := cfstest.Start(t, cfstest.Options{IdleTime: time.Hour, Nodes: 1, FS: "ext4"})
	var files [2]*os.File
	for i := range files {
		f, err := os.OpenFile(c.Dir(1)+"/f", os.O_WRONLY|os.O_CREATE, 0o644)
		testkit.Must(t, err)
		defer f.Close()
		files[i] = f
	}
	testkit.Must(t, errorOf(files[0].WriteString("old")))
	sortedNames(t, c.Dir(1))
	c.Do(cfstest.Sync(1), cfstest.Silence(1))
	remountReadOnly(t, c.Export)
	testkit.Must(t, errorOf(files[0].WriteString("lost")))
	unmade, err := os.Create(c.Dir(1) + "/new")
	testkit.Must(t, err)
	defer unmade.Close()
	testkit.Must(t, errorOf(unmade.WriteString("lost")))
	c.Do(cfstest.Mend(1))
	for i, f := range []*os.File{files[1], files[0], unmade} {
		if err := f.Sync(); !errors.Is(err, unix.EROFS) {
			t.Errorf("fsync %d: %v", i, err)
		}
	}
}

// The option abort does to ext4 what an error of its disk does. Kernels differ in the errors that follow, and in
// whether files can still be read.
func TestDiskError(t *testing.T) {
	likeExt4(t, cfstest.Options{Format: []string{"-e", "remount-ro"}}, func(s *scene) {
		testkit.Must(t, writeSynced(s.a+"/old", "old"))
		s.c.Do(cfstest.Sync(1))
		if err := unix.Mount("", s.disk, "", unix.MS_REMOUNT, "abort"); !errors.Is(err, unix.EROFS) {
			testkit.Must(t, err)
		}
		for _, dir := range []string{s.a, s.b} {
			s.note("writes fail", writeSynced(dir+"/old", "new") != nil, writeSynced(dir+"/new", "new") != nil)
			text, err := os.ReadFile(dir + "/old")
			s.note("what failed is not read", err != nil || bytes.Equal(text, []byte("old")))
		}
	})
}

// File systems differ on the directory from which a whiteout inherits its group.
func TestGroupOfWhiteout(t *testing.T) {
	for _, fs := range []string{"ext4", "xfs"} {
		t.Run(fs, func(t *testing.T) {
			c := cfstest.Start(t, cfstest.Options{Nodes: 1, FS: fs, Twin: true})
			for _, root := range []string{c.Twin, c.Dir(1)} {
				a, b := testkit.WriteFile(t, root+"/a", "", 0o644), testkit.WriteFile(t, root+"/d/b", "", 0o644)
				testkit.Must(t, errors.Join(unix.Chown(root+"/d", 0, 7), unix.Chmod(root+"/d", 0o2755),
					unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, root+"/d/a", unix.RENAME_WHITEOUT),
					unix.Renameat2(unix.AT_FDCWD, b, unix.AT_FDCWD, root+"/b", unix.RENAME_WHITEOUT)))
			}
			testkit.Must(t, sameTree(false, c.Twin, c.Dir(1)))
		})
	}
}
