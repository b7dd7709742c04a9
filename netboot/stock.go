package netboot

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/config"
	"ssi/internal/whole"
	"ssi/netboot/initramfs"
	"ssi/netboot/loader"
)

// The names of the boot files that are made here, in the tree and on disk. The
// others have those of package loader.
const (
	kernelName    = "vmlinuz"
	initramfsName = "initrd.img"
	ukiName       = "linuxx64.efi"
	stampName     = "made-of"    // what kernel and initramfs were made of; not in the tree
	sumsName      = "SHA256SUMS" // of the files here that were checked, for sha256sum(1); not in the tree

	// given is the content of the file made-of beside a kernel and an initramfs
	// that somebody else made and put there: they are served as they are.
	given = "given\n"
)

// Give has the kernel and the initramfs in a directory of boot files, vmlinuz and initrd.img, served as they are.
// Making or checking them takes an emulated processor a minute.
func Give(dir string) error {
	s := &stock{dir: dir}
	for _, name := range []string{kernelName, initramfsName} {
		e, err := loader.File(s.path(name), nil)
		if err != nil {
			return err
		}
		s.known.put(name, e)
	}
	s.writeSums()
	return whole.Write(s.path(stampName), 0o600, []byte(given))
}

// stock is the boot files of this machine, in a directory of its own.
type stock struct {
	dir  string // where they are kept
	root string // where kernel, modules and loaders are installed: "/"

	known known // files that were checked
}

// kernel is where the kernel to boot and its modules are.
func (s *stock) kernel(c config.Netboot) (path, modules string, err error) {
	if filepath.IsAbs(c.Kernel) {
		path = filepath.Join(s.root, c.Kernel)
		k, err := initramfs.KernelImage(path)
		if err != nil {
			return "", "", err
		}
		return path, s.modules(c, k.Version), nil
	}
	release := c.Kernel
	if release == "" {
		var u unix.Utsname
		if err := unix.Uname(&u); err != nil {
			return "", "", fmt.Errorf("uname: %w", err)
		}
		release = unix.ByteSliceToString(u.Release[:])
	}
	path = filepath.Join(s.root, "/boot/vmlinuz-"+release)
	return path, s.modules(c, release), nil
}

func (s *stock) modules(c config.Netboot, release string) string {
	if c.Modules != "" {
		return filepath.Join(s.root, c.Modules)
	}
	return filepath.Join(s.root, "/lib/modules", release)
}

// describe completes the description of an initramfs for the settings and a class, and returns its stamp.
func (s *stock) describe(c config.Netboot, class string, conf initramfs.Config) (initramfs.Config, string, error) {
	kernel, modules, err := s.kernel(c)
	if err != nil {
		return conf, "", err
	}
	conf.Kernel, conf.Tree, conf.Root = kernel, modules, s.root
	if class != "" {
		conf.Classes = []string{class}
	}
	conf.Firmware, conf.Microcode = filepath.Join(s.root, "/lib/firmware"), class != "vm"
	conf.Classes, conf.Programs = slices.Concat(conf.Classes, c.Classes), slices.Clone(conf.Programs)
	for _, path := range c.Include {
		conf.Programs = append(conf.Programs, initramfs.Program{Source: path})
	}
	stamp, err := stampOf(conf)
	return conf, stamp, err
}

// stamped reports whether a stamp file has this content.
func (s *stock) stamped(name, stamp string) bool {
	old, err := os.ReadFile(s.path(name))
	return err == nil && string(old) == stamp
}

// make makes kernel and initramfs from what is installed on this machine, or the
// initramfs of a class, unless they were made of the same before.
func (s *stock) make(ctx context.Context, c config.Netboot, class string,
	conf initramfs.Config) (built initramfs.Result, news bool, err error) {
	if s.given() {
		return built, false, nil
	}
	conf, stamp, err := s.describe(c, class, conf)
	if err != nil || s.stamped(classStamp(class), stamp) {
		return built, false, err
	}
	set := fileSet{initramfs: classImage(class), stamp: classStamp(class)}
	if class == "" {
		set.kernel = kernelName
	}
	built, err = s.build(ctx, conf, set, stamp)
	return built, err == nil, err
}

// fileSet names the files of one build. A class has no kernel of its own.
type fileSet struct{ kernel, initramfs, stamp string }

// build makes a set of files. The old ones stay until the new ones are complete.
func (s *stock) build(ctx context.Context, conf initramfs.Config, set fileSet,
	stamp string) (built initramfs.Result, err error) {
	const newKernel, newImage = "new-vmlinuz", "new-initrd.img"
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return built, err
	}
	defer func() { _ = s.remove(newKernel, newImage) }() // or the next build replaces them
	if built, err = initramfs.Build(ctx, conf, s.path(newImage)); err != nil {
		return built, err
	}
	if set.kernel != "" {
		b, err := os.ReadFile(conf.Kernel)
		if err == nil {
			err = whole.Write(s.path(newKernel), 0o600, b)
		}
		if err != nil {
			return built, err
		}
	}
	return built, s.install(fileSet{kernel: newKernel, initramfs: newImage}, set, stamp)
}

// install renames a complete set of files. Until that is done, neither set has a stamp.
func (s *stock) install(from, to fileSet, stamp string) error {
	if err := errors.Join(s.remove(from.stamp, to.stamp), whole.SyncDir(s.dir)); err != nil {
		return err
	}
	if to.kernel == kernelName {
		for _, c := range initramfs.Classes() { // they are of what was before
			if err := s.drop(c); err != nil {
				return err
			}
		}
	}
	names := map[string]string{to.initramfs: from.initramfs}
	if to.kernel != "" {
		names[to.kernel] = from.kernel
	}
	for name, old := range names {
		if err := os.Rename(s.path(old), s.path(name)); err != nil {
			return err
		}
	}
	// They are right, having been made here: who serves them need not look into them.
	for name := range names {
		e, err := loader.File(s.path(name), nil)
		if err != nil {
			return err
		}
		s.known.put(name, e)
	}
	s.writeSums()
	return whole.Write(s.path(to.stamp), 0o600, []byte(stamp))
}

// remove deletes files that may be missing.
func (s *stock) remove(names ...string) (err error) {
	for _, name := range names {
		if name != "" {
			err = errors.Join(err, os.RemoveAll(s.path(name)))
		}
	}
	return err
}

// stampOf describes what an initramfs is made of: its description, and size and
// time of the files in it that may change under the same name.
func stampOf(c initramfs.Config) (string, error) {
	text, err := json.Marshal(c)
	if err != nil {
		return "", err
	}
	files := []string{c.Binary, c.Kernel, c.Tree, filepath.Join(c.Tree, "modules.dep")}
	for _, p := range c.Programs {
		files = append(files, filepath.Join(c.Root, p.Source))
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n", text)
	for _, name := range files {
		info, err := os.Stat(name)
		if err != nil {
			fmt.Fprintf(&b, "%s: %v\n", name, err) // who needs it says so
			continue
		}
		fmt.Fprintf(&b, "%s %d %d\n", name, info.Size(), info.ModTime().UnixNano())
	}
	// Installing or replacing a file changes its directory.
	dirs, _ := filepath.Glob(filepath.Join(c.Firmware, "*")) // the pattern is valid
	for _, name := range append(dirs, c.Firmware) {
		if info, err := os.Stat(name); err == nil && c.Firmware != "" {
			fmt.Fprintf(&b, "%s %d\n", name, info.ModTime().Unix())
		}
	}
	return b.String(), nil
}

// MakeFiles makes kernel and initramfs in dir from what is installed below root,
// as the settings and conf say, unless that was done already; news says that it was not.
// With a hardware class it makes only the initramfs of that, in place of conf's
// classes. It takes a minute of a slow processor.
func MakeFiles(ctx context.Context, dir, root string, c config.Netboot, class string,
	conf initramfs.Config) (built initramfs.Result, news bool, err error) {
	if class != "" && !slices.Contains(initramfs.Classes(), class) {
		return built, false, fmt.Errorf("hardware class %.64q is not known: use %s", class,
			strings.Join(initramfs.Classes(), ", "))
	}
	return (&stock{dir: dir, root: root}).make(ctx, c, class, conf)
}

func (s *stock) path(name string) string { return filepath.Join(s.dir, name) }

// given reports whether somebody else put kernel and initramfs here.
func (s *stock) given() bool {
	stamp, err := os.ReadFile(s.path(stampName))
	return err == nil && string(stamp) == given
}

// installed reports whether this machine has the boot files or can make them.
func (s *stock) installed(c config.Netboot) bool {
	if s.given() {
		return true
	}
	kernel, modules, err := s.kernel(c)
	if err != nil {
		return false
	}
	_, err = os.Stat(kernel)
	_, err2 := os.Stat(modules)
	return err == nil && err2 == nil
}

// collect checks all boot files that are here: those that were made, and the
// loaders that are installed or were fetched.
func (s *stock) collect() (map[string]loader.Entry, error) {
	entries := map[string]loader.Entry{}
	for name, check := range map[string]loader.Check{kernelName: loader.KernelCheck(loader.BIOS),
		initramfsName: loader.InitramfsCheck} {
		e, err := s.entry(name, check)
		if err != nil {
			return nil, err
		}
		entries[name] = e
	}
	for _, l := range loader.Find(s.root) {
		e, err := l.Entry()
		if err != nil {
			return nil, err
		}
		entries[l.Name] = e
	}
	for _, name := range loaderNames() {
		if _, ok := entries[name]; ok {
			continue
		}
		e, err := s.entry(name, nil)
		switch {
		case err == nil:
			entries[name] = e
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	s.writeSums()
	return entries, nil
}

func loaderNames() []string {
	return []string{loader.Undionly, loader.SNPOnly, loader.IPXE, loader.SNPOnlyARM, loader.Pxelinux, loader.LPxelinux,
		loader.Ldlinux, loader.StubX64, loader.Shim, loader.GRUB}
}

// listFiles describes entries.
func listFiles(entries map[string]loader.Entry) []File {
	var files []File
	for name, e := range entries {
		sum := e.Sum()
		files = append(files, File{Name: name, Size: e.Size(), Sum: hex.EncodeToString(sum[:])})
	}
	return files
}

// unified makes the image for UEFI without another loader, if its first part is
// there. It names this server, so each init makes its own.
func (s *stock) unified(entries map[string]loader.Entry, boot loader.Boot, release string) error {
	stub, ok := entries[loader.StubX64]
	if !ok {
		return nil
	}
	code, err := os.ReadFile(stub.Path())
	if err != nil {
		return err
	}
	section := func(name string) (loader.Section, *os.File, error) {
		f, err := os.Open(entries[name].Path())
		return loader.Section{Data: f, Size: entries[name].Size()}, f, err
	}
	kernel, kf, err := section(kernelName)
	if err != nil {
		return err
	}
	defer func() { _ = kf.Close() }()
	initrd, inf, err := section(initramfsName)
	if err != nil {
		return err
	}
	defer func() { _ = inf.Close() }()
	uki := loader.UKI{Stub: code, Firmware: loader.UEFIx64, Kernel: kernel, Initramfs: initrd, Cmdline: boot.Cmdline,
		OSRelease: "ID=ssi\nNAME=ssi\nPRETTY_NAME=\"ssi\"\n", Release: release}
	e, err := loader.Create(s.path(ukiName), func(w io.Writer) error {
		_, err := uki.Write(w)
		return err
	}, func(loader.Entry) error { return nil }) // its parts were checked before
	if err != nil {
		return fmt.Errorf("unified kernel image: %w", err)
	}
	entries[ukiName] = e
	return nil
}
