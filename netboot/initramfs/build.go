package initramfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/sys/unix"

	"ssi/internal/whole"
)

// Program is a program to pack with its shared libraries.
type Program struct {
	Source string // file on this machine, below Config.Root
	Path   string // in the archive; "" is Source
}

// File is a file to pack: Data, or the content of Source.
type File struct {
	Path   string // in the archive, absolute
	Mode   uint32 // permissions; 0 is 0644
	Data   []byte
	Source string // file on this machine; "" takes Data
}

// Link is a symbolic link.
type Link struct{ Path, Target string }

// Config says what is in an initramfs. Beside it there are /dev/console and
// /dev/null, which PID 1 needs before it has mounted anything, and the
// directories that it mounts on.
type Config struct {
	Binary    string   // the ssi program, packed as /sbin/ssi, to which /init links
	Tree      string   // of modules: /lib/modules/VERSION; "" packs none
	Kernel    string   // image of the kernel, if it is to be compared with Tree; "" is none
	Classes   []string // of hardware, see Classes
	Modules   []string // more modules: names or patterns (see kmod.Index.Select)
	Firmware  string   // directory like /lib/firmware, of which the modules' files are packed; "" packs none
	Microcode bool     // the processor updates in Firmware are packed too
	Programs  []Program
	Files     []File
	Dirs      []string // directories, mode 0755 unless it is one that every machine gets
	Links     []Link   // applets, for instance
	Root      string   // where Programs and their libraries are; "" is /
	Plain     bool     // not compressed
}

// Result is what was built.
type Result struct {
	Size       int64  // bytes, compressed
	Version    string // of the kernel; "" without modules
	Modules    []string
	Absent     []string // names in classes and Config.Modules that this kernel does not have
	Firmware   []string // what modules name and was packed
	NoFirmware []string // modules that name firmware, none of which is installed
}

// Build makes an initramfs and puts it at output, with mode 0600 as it may hold
// secrets. Whatever fails, a file that was there before stays as it was.
func Build(ctx context.Context, c Config, output string) (r Result, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("build initramfs %s: %w", output, err)
		}
	}()
	if info, err := os.Lstat(output); err == nil && !info.Mode().IsRegular() {
		return Result{}, fmt.Errorf("it exists and is not a regular file")
	}
	err = whole.Create(output, 0o600, func(f *os.File) (err error) {
		r, err = Write(ctx, c, f)
		return err
	})
	if errors.Is(err, unix.ENOSPC) {
		err = fmt.Errorf("%w: make room in %s and try again", err, filepath.Dir(output))
	}
	return r, err
}

// Write makes an initramfs and writes it to w.
func Write(ctx context.Context, c Config, w io.Writer) (Result, error) {
	t, r, err := c.plan(ctx)
	if err != nil {
		return Result{}, err
	}
	out := &counter{w: w, ctx: ctx}
	if c.Microcode {
		if err := writeMicrocode(out, c.Firmware); err != nil {
			return Result{}, err
		}
	}
	if c.Plain {
		err = t.archive(out)
	} else {
		// The best, as it is made once and sent to every machine; by one thread, for the same bytes each time.
		// The kernel takes windows up to 128 MiB (lib/decompress_unzstd.c), but has to find memory for them.
		var z *zstd.Encoder
		if z, err = zstd.NewWriter(out, zstd.WithEncoderLevel(zstd.SpeedBestCompression),
			zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(8<<20)); err == nil {
			err = errors.Join(t.archive(z), z.Close())
		}
	}
	if err != nil {
		return Result{}, err
	}
	// What follows, if something does, begins at four bytes: buffer-format.rst.
	_, err = out.Write(make([]byte, -out.n&3))
	r.Size = out.n
	return r, err
}

// counter counts what goes through, and ends with a context.
type counter struct {
	w   io.Writer
	n   int64
	ctx context.Context
}

func (c *counter) Write(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	n, err := c.w.Write(b)
	c.n += int64(n)
	return n, err
}
