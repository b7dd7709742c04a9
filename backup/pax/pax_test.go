package pax

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// letters are the data of all files.
type letters struct{}

func (letters) ReadAt(b []byte, at int64) (int, error) {
	for i := range b {
		b[i] = 'a' + byte((at+int64(i))%26)
	}
	return len(b), nil
}

func archive(t *testing.T, files ...*File) *bytes.Buffer {
	var b bytes.Buffer
	for _, f := range files {
		testkit.Must(t, Write(&b, f, letters{}))
	}
	b.Write(make([]byte, 2*Block))
	return &b
}

func extract(dir string, r io.Reader) error {
	target, err := OpenTarget(dir)
	if err != nil {
		return err
	}
	defer target.Close()
	for err == nil {
		err = Read(r, target.Add)
	}
	if err == io.EOF {
		return target.Finish()
	}
	target.Undo()
	return err
}

func oddFiles() []*File {
	const (
		none       = "\xff\xff\xff\xff"
		acl        = "\x02\x00\x00\x00\x01\x00\x07\x00" + none + "\x04\x00\x05\x00" + none + "\x20\x00\x00\x00" + none
		capability = "\x01\x00\x00\x02\x00\x20\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	)
	long := "d/\xff\n= ü" + strings.Repeat("n", 240)
	files := []*File{
		{Path: "d", Mode: unix.S_IFDIR | 0o3750, GID: 7, Xattrs: map[string]string{"system.posix_acl_default": acl}},
		{Path: long, Mode: unix.S_IFREG | 0o6755, UID: 4e9, GID: 3e9, Size: 513, Extents: []Extent{{0, 513}},
			Xattrs: map[string]string{"user.a=%3D": "\x00\n\xff", "user.empty": "", "security.capability": capability}},
		{Path: "d/hard", Link: long},
		{Path: "soft", Mode: unix.S_IFLNK | 0o777, UID: 5, Link: long, Xattrs: map[string]string{"trusted.a": "b"}},
		{Path: "-\xfe", Mode: unix.S_IFREG},
		{Path: "char", Mode: unix.S_IFCHR | 0o666, Rdev: unix.Mkdev(4095, 1<<20-1)},
		{Path: "block", Mode: unix.S_IFBLK | 0o660, Rdev: unix.Mkdev(4094, 3)},
		{Path: "fifo", Mode: unix.S_IFIFO | 0o622},
		{Path: "hole", Mode: unix.S_IFREG | 0o644, Size: 1 << 40},
		{Path: "holes", Mode: unix.S_IFREG | 0o644, Size: 1<<40 + 5, Extents: []Extent{{4096, 8192}, {1 << 40, 1<<40 + 5}}},
	}
	for i, f := range files {
		f.Mtime = []time.Time{time.Unix(1e9, 1), time.Unix(-5, 250), time.Unix(1<<33, 0), time.Unix(0, 0)}[i%4]
	}
	return files
}

// What is written is read, and extracted as GNU tar extracts it.
func TestOddFiles(t *testing.T) {
	files := oddFiles()
	b := archive(t, files...)
	for _, want := range files {
		testkit.Must(t, Read(b, func(got *File, _ io.Reader) error {
			if diff := cmp.Diff(want, got); diff != "" {
				t.Error(diff)
			}
			return nil
		}))
	}
	testkit.NeedRoot(t, "it makes devices")
	tar := func(in io.Reader, args ...string) []byte {
		var said bytes.Buffer
		cmd := exec.Command(testkit.Program(t, "tar"), append([]string{"--xattrs", "--xattrs-include=*",
			"--numeric-owner", "--warning=no-timestamp"}, args...)...)
		cmd.Stdin, cmd.Stderr = in, &said
		out, err := cmd.Output()
		if err != nil || said.Len() > 0 {
			t.Fatalf("tar %v: %v: %s", args, err, &said)
		}
		return out
	}
	ours, theirs := t.TempDir(), t.TempDir()
	testkit.Must(t, extract(ours, archive(t, files...)))
	tar(archive(t, files...), "-xC", theirs)
	describe := func(dir string) map[string]any {
		all := map[string]any{}
		b := bytes.NewReader(tar(nil, "-cSC", dir, "--sparse-version=0.1", "--sort=name", "--",
			"d", "soft", "-\xfe", "char", "block", "fifo", "hole", "holes"))
		for range files {
			testkit.Must(t, Read(b, func(f *File, data io.Reader) error {
				text, err := io.ReadAll(data)
				all[f.Path] = []any{f, text}
				return err
			}))
		}
		return all
	}
	if diff := cmp.Diff(describe(theirs), describe(ours)); diff != "" {
		t.Error(diff)
	}
}

func TestLongPaths(t *testing.T) {
	testkit.NeedRoot(t, "it sets owners")
	dir, deep := t.TempDir(), strings.Repeat(strings.Repeat("d", 255)+"/", 40)
	testkit.Must(t, extract(dir, archive(t, &File{Path: deep + "f", Mode: unix.S_IFREG, Size: 3, Extents: []Extent{{0, 3}}},
		&File{Path: "link", Link: deep + "f"})))
	if text, err := os.ReadFile(dir + "/link"); string(text) != "abc" {
		t.Errorf("%q, %v", text, err)
	}
	if Write(io.Discard, &File{Path: strings.Repeat(deep, 7) + "f"}, nil) == nil {
		t.Error("a path is written that cannot be read")
	}
}

// A file with more holes than a header takes has them all again.
func TestManyHoles(t *testing.T) {
	testkit.NeedRoot(t, "it sets owners")
	t.Setenv("TMPDIR", "/dev/shm") // a disk takes long for so many pieces
	dir := t.TempDir()
	in, err := os.Create(dir + "/in")
	testkit.Must(t, err)
	defer in.Close()
	f := &File{Path: "f", Mode: unix.S_IFREG}
	for i := range int64(MaxExtents + 10) {
		_, err := in.WriteAt([]byte{1}, f.Size)
		testkit.Must(t, err)
		f.Size += pageSize * (2 + min(i/1000, 1))
	}
	testkit.Must(t, in.Truncate(f.Size))
	f.Extents, err = Extents(int(in.Fd()), f.Size)
	if err != nil || len(f.Extents) != MaxExtents+10-1000 {
		t.Fatalf("%d extents, %v", len(f.Extents), err)
	}
	var b bytes.Buffer
	testkit.Must(t, Write(&b, f, in))
	testkit.Must(t, extract(dir+"/out", io.MultiReader(&b, archive(t))))
	testkit.Must(t, exec.Command("cmp", dir+"/in", dir+"/out/f").Run())
	out, err := os.Open(dir + "/out/f")
	testkit.Must(t, err)
	defer out.Close()
	if hole, err := out.Seek(0, unix.SEEK_HOLE); hole != pageSize {
		t.Errorf("the first hole is at %d, %v", hole, err)
	}
}

// No archive changes anything beside its target, and one that is refused leaves nothing there.
func TestWrongPaths(t *testing.T) {
	testkit.NeedRoot(t, "it sets owners")
	dir := t.TempDir()
	other := testkit.WriteFile(t, dir+"/other", "mine", 0o644)
	testkit.Must(t, os.MkdirAll(dir+"/target/lost+found", 0o700))
	list := func() string {
		out, err := exec.Command("find", dir, "-printf", "%p %m %n %s\n").Output()
		testkit.Must(t, err)
		return string(out)
	}
	file := func(path string) *File { return &File{Path: path, Mode: unix.S_IFREG} }
	link := func(to string) *File { return &File{Path: "link", Mode: unix.S_IFLNK, Link: to} }
	before := list()
	for says, archives := range map[string][][]*File{
		"leads out": {{file("../new")}, {file(dir + "/new")}, {file("a/../../new")}, {{Path: "a", Link: "../other"}},
			{{Path: "a", Link: other}}},
		"symbolic link": {{link(".."), file("link/new")}, {link(dir), file("link/a/b")},
			{link(dir), {Path: "a", Link: "link/other"}}},
		"exists": {{link(other), file("link")}, {link(dir), {Path: "link", Mode: unix.S_IFDIR}},
			{file("lost+found/a"), file("lost+found")}},
		"no valid owner": {{{Path: "a", Mode: unix.S_IFREG | unix.S_ISUID, UID: 1<<32 - 1}}},
	} {
		for i, files := range archives {
			for _, target := range []string{"/target", "/made"} {
				if err := extract(dir+target, archive(t, files...)); err == nil || !strings.Contains(err.Error(), says) {
					t.Errorf("%s, %d: %v", says, i, err)
				}
				if now := list(); now != before {
					t.Fatalf("%s, %d: it was\n%s\nand is\n%s", says, i, before, now)
				}
			}
		}
	}
	if _, err := OpenTarget(dir); err == nil || !strings.Contains(err.Error(), `is not empty, it has "other"`) {
		t.Error(err)
	}
}
