package initramfs

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"ssi/internal/testkit"

	"github.com/klauspost/compress/zstd"
	"github.com/u-root/u-root/pkg/cpio"
	"golang.org/x/sys/unix"
)

// unpack reads an archive with somebody else's code.
func unpack(t *testing.T, b []byte, plain bool) map[string]cpio.Record {
	t.Helper()
	if !plain {
		// The kernel does not take zeroes within a frame for its end.
		z, err := zstd.NewReader(nil)
		testkit.Must(t, err)
		defer z.Close()
		b, err = z.DecodeAll(bytes.TrimRight(b, "\x00"), nil)
		testkit.Must(t, err)
	}
	records, err := cpio.ReadAllRecords(cpio.Newc.Reader(bytes.NewReader(b)))
	testkit.Must(t, err)
	all := map[string]cpio.Record{}
	last := ""
	for _, rec := range records {
		if rec.Name <= last || rec.MTime != 0 || rec.UID != 0 || rec.GID != 0 {
			t.Errorf("%s after %s: %+v", rec.Name, last, rec.Info)
		}
		last = rec.Name
		all[rec.Name] = rec
		if rec.Name == programPath { // it comes before all others
			last = ""
			if len(all) > 3 {
				t.Errorf("%d entries before the program", len(all)-1)
			}
		}
	}
	return all
}

func content(t *testing.T, all map[string]cpio.Record, name string) string {
	t.Helper()
	rec, ok := all[name]
	if !ok {
		t.Errorf("%s is not in the archive", name)
		return ""
	}
	if rec.ReaderAt == nil {
		return ""
	}
	b, err := io.ReadAll(io.NewSectionReader(rec, 0, int64(rec.FileSize)))
	testkit.Must(t, err)
	return string(b)
}

func sampleConfig(t *testing.T) Config {
	t.Helper()
	binary, firmware := filepath.Join(t.TempDir(), "ssi"), t.TempDir()
	for file, text := range map[string]string{binary: "#!ssi", filepath.Join(firmware, "bnx2/a.fw.xz"): "fw"} {
		testkit.WriteFile(t, file, text, 0o600)
	}
	return Config{
		Binary: binary, Tree: sampleTree(t), Classes: []string{"server"}, Modules: []string{"nosuch"}, Firmware: firmware,
		Files: []File{{Path: "/etc/ssi/ssi.toml", Data: []byte("name = \"x\"\n")}, {Path: "/etc/ssi/join", Mode: 0o600, Source: binary}},
		Dirs:  []string{"/mnt/root", "/tmp"}, Links: []Link{{"/bin/onnode", "../sbin/ssi"}},
	}
}

func TestMissingFirmware(t *testing.T) {
	cfg := sampleConfig(t)
	for _, want := range [][]string{nil, {"bnx2"}} {
		r, err := Build(t.Context(), cfg, filepath.Join(t.TempDir(), "image"))
		if testkit.Must(t, err); !slices.Equal(r.NoFirmware, want) {
			t.Errorf("modules without firmware: %v, want %v", r.NoFirmware, want)
		}
		cfg.Firmware = t.TempDir()
	}
}

// The microcode is an uncompressed archive before an unchanged initramfs.
func TestMicrocode(t *testing.T) {
	cfg := sampleConfig(t)
	cfg.Microcode = true
	var without, with bytes.Buffer
	_, err := Write(t.Context(), cfg, &without)
	testkit.Must(t, err)
	for name, text := range map[string]string{"intel-ucode/06-55-04": "a", "intel-ucode/06-4f-01.initramfs": "b", "amd-ucode/x.bin": "c", "amd-ucode/README": "d"} {
		testkit.WriteFile(t, filepath.Join(cfg.Firmware, name), text, 0o644)
	}
	_, err = Write(t.Context(), cfg, &with)
	testkit.Must(t, err)
	early, unchanged := bytes.CutSuffix(with.Bytes(), without.Bytes())
	all := unpack(t, early, true)
	if got := content(t, all, "kernel/x86/microcode/GenuineIntel.bin") + content(t, all, "kernel/x86/microcode/AuthenticAMD.bin"); got != "bac" || !unchanged || len(early)%4 != 0 {
		t.Errorf("the updates are %q in %d bytes; the rest is unchanged: %v", got, len(early), unchanged)
	}
}

// Two builds are the same bytes; what is in them is what was asked for.
func TestBuild(t *testing.T) {
	for _, plain := range []bool{false, true} {
		cfg := sampleConfig(t)
		cfg.Plain = plain
		dir := t.TempDir()
		r, err := Build(t.Context(), cfg, filepath.Join(dir, "a"))
		testkit.Must(t, err)
		again, err := Build(t.Context(), cfg, filepath.Join(dir, "b"))
		testkit.Must(t, err)
		a, _ := os.ReadFile(filepath.Join(dir, "a"))
		b, _ := os.ReadFile(filepath.Join(dir, "b"))
		if !bytes.Equal(a, b) || r.Size != int64(len(a)) || len(a)%4 != 0 {
			t.Errorf("plain %v: two builds, or their sizes, differ: %+v, %+v", plain, r, again)
		}
		if want := []string{"bnx2", "bonding", "crc32c_generic", "ext4", "jbd2", "tls"}; r.Version != version || !slices.Equal(r.Modules, want) {
			t.Errorf("version %s, modules %v", r.Version, r.Modules)
		}
		if !slices.Contains(r.Absent, "nosuch") || slices.Contains(r.Absent, "fuse") || !slices.Equal(r.Firmware, []string{"bnx2/a.fw.xz"}) {
			t.Errorf("absent %v, firmware %v", r.Absent, r.Firmware)
		}
		all := unpack(t, a, plain)
		for name, want := range map[string]string{
			"init": "sbin/ssi", "sbin/ssi": "#!ssi", "etc/ssi/ssi.toml": "name = \"x\"\n", "etc/ssi/join": "#!ssi", "bin/onnode": "../sbin/ssi",
			"lib/firmware/bnx2/a.fw.xz":                     "fw",
			"lib/modules/" + version + "/kernel/net/tls.ko": string(mod(t, ".ko", "name=tls", "depends=")),
		} {
			if got := content(t, all, name); got != want {
				t.Errorf("/%s is %q", name, got)
			}
		}
		if dep := content(t, all, "lib/modules/"+version+"/modules.dep"); !strings.Contains(dep, "kernel/net/bonding.ko: kernel/net/tls.ko\n") {
			t.Errorf("modules.dep is %s", dep)
		}
		for name, mode := range map[string]uint64{"dev/console": unix.S_IFCHR | 0o600, "dev/null": unix.S_IFCHR | 0o666, "etc/ssi/join": unix.S_IFREG | 0o600,
			"mnt/root": unix.S_IFDIR | 0o755, "tmp": unix.S_IFDIR | 0o1777, "init": unix.S_IFLNK | 0o777, "sbin/ssi": unix.S_IFREG | 0o755} {
			if all[name].Mode != mode {
				t.Errorf("mode of /%s is %o", name, all[name].Mode)
			}
		}
		if d := all["dev/console"]; d.Rmajor != 5 || d.Rminor != 1 {
			t.Errorf("/dev/console is %d:%d", d.Rmajor, d.Rminor)
		}
	}
}

// Each mistake is one clear line, and the file that was there stays.
func TestBuildBad(t *testing.T) {
	whole := mod(t, ".ko", "name=ext4", "depends=")
	one := func(name string, b []byte) string { return modtree(t, map[string][]byte{"kernel/fs/" + name: b}) }
	for name, c := range map[string]struct {
		change func(*Config)
		want   string
	}{
		"no binary":        {func(c *Config) { c.Binary = "/nosuch" }, "the ssi program: stat /nosuch: no such file"},
		"no tree":          {func(c *Config) { c.Tree = "/nosuch/6.12" }, "/nosuch/6.12: no such file"},
		"truncated module": {func(c *Config) { c.Tree = one("ext4.ko", whole[:len(whole)-9]) }, "ext4.ko: invalid kernel module"},
		"truncated xz":     {func(c *Config) { c.Tree = one("ext4.ko.xz", compress(t, ".xz", whole)[:70]) }, "ext4.ko.xz: read module: its compressed data is truncated"},
		"garbage":          {func(c *Config) { c.Tree = one("ext4.ko", []byte("garbage")) }, "ext4.ko: invalid kernel module"},
		"other kernel":     {func(c *Config) { c.Tree = one("ext4.ko", module("name=ext4", "vermagic=6.1.0 SMP")) }, `is made for kernel "6.1.0", not for 6.12.0-test`},
		"no machine":       {func(c *Config) { c.Tree = one("snd.ko", mod(t, ".ko", "name=snd")) }, "has none of the required modules"},
		"class":            {func(c *Config) { c.Classes = []string{"toaster"} }, `hardware class "toaster" is not known: use vm, usb`},
		"twice":            {func(c *Config) { c.Links = []Link{{"/sbin/ssi", "x"}} }, "/sbin/ssi is in the archive twice"},
		"relative":         {func(c *Config) { c.Dirs = []string{"/"} }, "is the root itself"},
		"below a file":     {func(c *Config) { c.Files = []File{{Path: "/sbin/ssi/x"}} }, "/sbin/ssi is not a directory"},
		"no program":       {func(c *Config) { c.Programs = []Program{{Source: "/nosuch"}} }, "program /nosuch: stat"},
		"kernel":           {func(c *Config) { c.Kernel = c.Binary }, "not a kernel: it has only 5 bytes"},
	} {
		cfg := sampleConfig(t)
		c.change(&cfg)
		dir := t.TempDir()
		out := filepath.Join(dir, "initramfs")
		testkit.Must(t, os.WriteFile(out, []byte("old"), 0o600))
		_, err := Build(t.Context(), cfg, out)
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v; want %q", name, err, c.want)
		}
		onlyOld(t, dir)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Build(ended, sampleConfig(t), filepath.Join(t.TempDir(), "x")); !errors.Is(err, context.Canceled) {
		t.Errorf("with an ended context: %v", err)
	}
}

func onlyOld(t *testing.T, dir string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 1 {
		t.Errorf("%v, %v are left", entries, err)
	}
	if b, err := os.ReadFile(filepath.Join(dir, "initramfs")); err != nil || string(b) != "old" {
		t.Errorf("the old file is %q, %v", b, err)
	}
}

// A full disk keeps the old file and leaves no new one.
func TestBuildDiskFull(t *testing.T) {
	testkit.NeedRoot(t, "it mounts a small file system")
	cfg := sampleConfig(t)
	cfg.Plain = true
	cfg.Files = append(cfg.Files, File{Path: "/big", Data: make([]byte, 256<<10)})
	dir := t.TempDir()
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // and never unlocked: the thread ends with its mounts
		err := errors.Join(unix.Unshare(unix.CLONE_NEWNS), unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""),
			unix.Mount("small", dir, "tmpfs", 0, "size=128k"))
		if err != nil {
			t.Errorf("mount: %v", err)
			return
		}
		out := filepath.Join(dir, "initramfs")
		if err := os.WriteFile(out, []byte("old"), 0o600); err != nil {
			t.Error(err)
			return
		}
		_, err = Build(context.Background(), cfg, out)
		if !errors.Is(err, unix.ENOSPC) || !strings.HasSuffix(err.Error(), "make room in "+dir+" and try again") {
			t.Errorf("error: %v", err)
		}
		onlyOld(t, dir)
	}()
	<-done
}

// Programs run with nothing but the libraries that were found for them.
func TestPrograms(t *testing.T) {
	testkit.NeedRoot(t, "it changes the root directory")
	if b, err := os.ReadFile("/bin/bash"); err != nil || !bytes.Contains(b, []byte("libc.so.6")) {
		t.Skip("/bin/bash is missing or static")
	}
	cfg := sampleConfig(t)
	cfg.Tree, cfg.Plain = "", true
	cfg.Programs = []Program{{Source: "/bin/bash"}, {Source: "/bin/ls", Path: "/usr/bin/dir-of"}}
	script := filepath.Join(t.TempDir(), "s")
	testkit.Must(t, os.WriteFile(script, []byte("#!/bin/bash\n"), 0o755))
	cfg.Programs = append(cfg.Programs, Program{Source: script, Path: "/bin/script"})
	var b bytes.Buffer
	if _, err := Write(t.Context(), cfg, &b); err != nil {
		t.Fatal(err)
	}
	root := t.TempDir()
	for name, rec := range unpack(t, b.Bytes(), true) {
		if rec.Mode&unix.S_IFMT == unix.S_IFREG {
			file := filepath.Join(root, name)
			testkit.WriteFile(t, file, content(t, map[string]cpio.Record{name: rec}, name), 0o755)
		}
	}
	cmd := exec.Command("/bin/bash", "-c", "/usr/bin/dir-of /bin; echo ok")
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: root}
	cmd.Dir = "/"
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "bash\nscript\nok\n" {
		t.Errorf("%q, %v", out, err)
	}
}

func TestBadFiles(t *testing.T) {
	for _, bad := range []File{{Path: "etc/../.."}, {Path: "/x", Mode: 0o100644}, {Path: "/x", Source: "/nosuch"}, {Path: "/a\x00b"}} {
		if err := (tree{}).files([]File{bad}); err == nil {
			t.Errorf("%+v is packed", bad)
		}
	}
}

// Every class has modules, and what the table calls a class is one.
func TestClasses(t *testing.T) {
	base, err := patterns(nil)
	testkit.Must(t, err)
	for _, c := range Classes() {
		p, err := patterns([]string{c})
		if err != nil || len(p) <= len(base) {
			t.Errorf("%s: %d patterns, %v", c, len(p), err)
		}
		// A machine whose class is wrong can still say so.
		for _, nic := range []string{"virtio_net", "e1000", "e1000e", "igb", "ixgbe", "r8169", "tg3", "bnxt_en", "mlx4_en", "mlx5_core"} {
			if !slices.Contains(p, nic) {
				t.Errorf("%s has no %s", c, nic)
			}
		}
	}
	for line := range strings.Lines(classes) {
		if w := strings.Fields(line); len(w) > 0 && w[0] != "base" && w[0] != "fallback" && !slices.Contains(Classes(), w[0]) {
			t.Errorf("%s in the table is no class", w[0])
		}
		for w := range strings.FieldsSeq(line) {
			if c, ok := strings.CutPrefix(w, "+"); ok && !slices.Contains(Classes(), c) {
				t.Errorf("%s is no class", w)
			}
		}
	}
}
