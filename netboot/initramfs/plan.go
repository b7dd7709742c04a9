package initramfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"ssi/internal/kmod"
)

// plan is everything that will be in the archive.
func (c Config) plan(ctx context.Context) (tree, Result, error) {
	t := tree{}
	var r Result
	if err := t.base(c.Binary); err != nil {
		return nil, r, err
	}
	for _, d := range c.Dirs {
		if err := t.put(directory(d, 0o755)); err != nil {
			return nil, r, err
		}
	}
	if err := t.files(c.Files); err != nil {
		return nil, r, err
	}
	if err := t.programs(c.Programs, c.Root); err != nil {
		return nil, r, err
	}
	if err := t.modules(ctx, c, &r); err != nil {
		return nil, r, err
	}
	for _, l := range c.Links {
		if l.Target == "" || len(l.Target) >= maxPath || strings.ContainsRune(l.Target, 0) {
			return nil, r, fmt.Errorf("link %s: its target %.100q is empty, too long or has a NUL", l.Path, l.Target)
		}
		if err := t.put(link(l.Path, l.Target)); err != nil {
			return nil, r, err
		}
	}
	return t, r, nil
}

// base is what every machine's PID 1 needs. The device numbers are those of
// Documentation/admin-guide/devices.txt.
func (t tree) base(binary string) error {
	for _, d := range []string{"bin", "dev", "etc/ssi", "proc", "root", "run", "sbin", "sys", "tmp", "usr", "var"} {
		mode := uint64(0o755)
		switch d {
		case "root":
			mode = 0o700
		case "tmp":
			mode = 0o1777
		}
		if err := t.put(directory(d, mode)); err != nil {
			return err
		}
	}
	if err := t.copy(programPath, binary, 0o755); err != nil {
		return fmt.Errorf("the ssi program: %w", err)
	}
	return errors.Join(
		t.put(device("dev/console", 0o600, 5, 1)),
		t.put(device("dev/null", 0o666, 1, 3)),
		t.put(link("init", programPath)))
}

// copy packs a file of this machine; it must be there now, and is read when it is written.
func (t tree) copy(path, from string, mode uint64) error {
	info, err := os.Stat(from)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", from)
	}
	return t.put(regular(path, mode, func() (io.ReaderAt, int64, error) {
		f, err := os.Open(from)
		if err != nil {
			return nil, 0, err
		}
		info, err := f.Stat()
		return f, info.Size(), err
	}))
}

func (t tree) files(files []File) error {
	for _, f := range files {
		mode := f.Mode
		if mode == 0 {
			mode = 0o644
		}
		if mode&^0o7777 != 0 {
			return fmt.Errorf("%s: mode %o has bits other than permissions", f.Path, mode)
		}
		err := error(nil)
		if f.Source == "" {
			err = t.put(regular(f.Path, uint64(mode), bytesOf(f.Data)))
		} else if err = t.copy(f.Path, f.Source, uint64(mode)); err != nil {
			err = fmt.Errorf("%s: %w", f.Path, err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (t tree) programs(programs []Program, root string) error {
	if root == "" {
		root = "/"
	}
	libs := newLibraries(root)
	for _, p := range programs {
		at := p.Path
		if at == "" {
			at = p.Source
		}
		file := libs.in(p.Source)
		if err := t.copy(at, file, 0o755); err != nil {
			return fmt.Errorf("program %s: %w", at, err)
		}
		if err := libs.add(file, at); err != nil {
			return err
		}
	}
	for at, file := range libs.found {
		clean, err := cleanPath(at)
		if _, there := t[clean]; there {
			continue // the caller packs it itself
		}
		if err == nil {
			err = t.copy(at, file, 0o755)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// modules packs the modules of the classes, what they depend on, and the index
// of just those.
func (t tree) modules(ctx context.Context, c Config, r *Result) error {
	if c.Tree == "" {
		return nil
	}
	index, err := kmod.Open(c.Tree)
	if err != nil {
		return err
	}
	r.Version = index.Version()
	if c.Kernel != "" {
		k, err := KernelImage(c.Kernel)
		if err != nil {
			return err
		}
		if k.Version != r.Version {
			return fmt.Errorf("kernel %s is version %s, but the modules in %s are for %s", c.Kernel, k.Version,
				c.Tree, r.Version)
		}
	}
	chosen, err := c.choose(index, r)
	if err != nil {
		return err
	}
	dir := path.Join("lib/modules", r.Version)
	firmware := map[string][]string{}
	for _, m := range chosen {
		if err := ctx.Err(); err != nil {
			return err
		}
		file := index.File(m)
		if c.Firmware != "" {
			_, info, err := readModule(file, r.Version)
			if err != nil {
				return err
			}
			firmware[m.Name] = info.Firmware
		}
		// Read when it is written: all of them would be too much memory.
		open := func() (io.ReaderAt, int64, error) {
			b, _, err := readModule(file, r.Version)
			if err != nil {
				return nil, 0, err
			}
			return bytesOf(b)()
		}
		if err := t.put(regular(path.Join(dir, plainPath(m)), 0o644, open)); err != nil {
			return err
		}
		r.Modules = append(r.Modules, m.Name)
	}
	slices.Sort(r.Modules)
	files := index.Files(func(m *kmod.Module) (string, bool) {
		_, ok := slices.BinarySearch(r.Modules, m.Name)
		return plainPath(m), ok
	})
	for name, b := range files {
		if err := t.put(regular(path.Join(dir, name), 0o644, bytesOf(b))); err != nil {
			return err
		}
	}
	return t.firmware(c.Firmware, firmware, r)
}

// readModule reads a module, uncompressed, if it is whole and for a kernel.
func readModule(file, version string) ([]byte, kmod.Info, error) {
	b, err := kmod.ReadFile(file)
	if err != nil {
		return nil, kmod.Info{}, fmt.Errorf("%w; unpack or install the kernel again", err)
	}
	info, err := kmod.ReadInfo(b)
	if err != nil {
		return nil, kmod.Info{}, fmt.Errorf("%s: %w; unpack or install the kernel again", file, err)
	}
	if v, _, _ := strings.Cut(info.VerMagic, " "); v != version {
		return nil, kmod.Info{}, fmt.Errorf("%s is made for kernel %.60q, not for %s", file, v, version)
	}
	return b, info, nil
}

// plainPath is a module's path in the tree without its compression.
func plainPath(m *kmod.Module) string {
	dir, base := path.Split(m.Path)
	base, _, _ = strings.Cut(base, ".ko")
	return dir + base + ".ko"
}

// choose finds the modules of the configuration with all they depend on.
func (c Config) choose(index *kmod.Index, r *Result) ([]*kmod.Module, error) {
	want, err := patterns(c.Classes)
	if err != nil {
		return nil, err
	}
	var chosen []*kmod.Module
	seen := map[*kmod.Module]bool{}
	for _, p := range append(want, c.Modules...) {
		found := index.Select(p)
		if len(found) == 0 && !index.Builtin(p) {
			r.Absent = append(r.Absent, p)
		}
		for _, m := range found {
			steps, err := index.Resolve(m.Name, nil)
			if err != nil {
				return nil, err
			}
			for _, s := range steps {
				if !seen[s.Module] {
					seen[s.Module] = true
					chosen = append(chosen, s.Module)
				}
			}
		}
	}
	if len(chosen) == 0 {
		return nil, fmt.Errorf("%s has none of the required modules: check that it is complete", c.Tree)
	}
	return chosen, nil
}
