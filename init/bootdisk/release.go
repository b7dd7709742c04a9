package bootdisk

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Compare orders names like 6.9.1 and 6.12.3, numbers as numbers.
func Compare(a, b string) int {
	split := regexp.MustCompile(`[0-9]+|[^0-9]+`)
	as, bs := split.FindAllString(a, -1), split.FindAllString(b, -1)
	for i := range min(len(as), len(bs)) {
		x, errX := strconv.Atoi(as[i])
		y, errY := strconv.Atoi(bs[i])
		c := cmp.Compare(as[i], bs[i])
		if errX == nil && errY == nil {
			c = cmp.Compare(x, y)
		}
		if c != 0 {
			return c
		}
	}
	return cmp.Compare(len(as), len(bs))
}

func image(root, release string) string   { return filepath.Join(root, "boot", "vmlinuz-"+release) }
func modules(root, release string) string { return filepath.Join(root, "lib/modules", release) }

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// installed lists the kernels below root that dpkg has configured, oldest first. It fails if /boot cannot be read,
// so that an outage is not mistaken for a removal.
func installed(root string) (releases []string, err error) {
	entries, err := os.ReadDir(filepath.Join(root, "boot"))
	if err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	name := regexp.MustCompile(`^vmlinuz-([0-9][0-9A-Za-z.+_~-]*)$`) // safe in a menu and as an argument
	for _, e := range entries {
		m := name.FindStringSubmatch(e.Name())
		if m == nil {
			continue
		}
		dir := modules(root, m[1])
		if _, err := os.Stat(dir + "/modules.dep"); err != nil && !os.IsNotExist(err) {
			return nil, err
		} else if err == nil && !exists(dir+"/.fresh-install") { // Debian's mark from preinst to postinst
			releases = append(releases, m[1])
		}
	}
	slices.SortFunc(releases, Compare)
	return releases, nil
}

// contents identifies the files of a kernel.
type contents struct {
	sum  string // of names, sizes and modification times
	size int64  // bytes of modules
}

// inspect returns the contents of a kernel. It fails while dpkg is replacing or removing its files.
func inspect(root, release string) (c contents, err error) {
	dir, hash, found := modules(root, release), sha256.New(), map[string]bool{}
	add := func(name string, info fs.FileInfo) { fmt.Fprintln(hash, name, info.Size(), info.ModTime().Unix()) }
	info, err := os.Stat(image(root, release))
	if err != nil {
		return c, err
	}
	add("", info)
	err = walk(dir, func(name string, info fs.FileInfo) error {
		if strings.HasSuffix(name, ".dpkg-new") {
			return fmt.Errorf("dpkg has not finished unpacking %s", name)
		}
		if info.Mode().IsRegular() {
			add(name, info)
			found[name], c.size = true, c.size+info.Size()
		}
		return nil
	})
	if err != nil {
		return c, err
	}
	index, err := os.ReadFile(dir + "/modules.dep")
	for line := range strings.Lines(string(index)) {
		if name, _, ok := strings.Cut(line, ":"); ok && !found[name] && !exists(filepath.Join(dir, name)) {
			return c, fmt.Errorf("its module %s is missing", name)
		}
	}
	c.sum = fmt.Sprintf("%x", hash.Sum(nil))
	return c, err
}

// walk calls f for root and everything below it, with relative names. It does not follow symbolic links.
func walk(root string, f func(name string, info fs.FileInfo) error) error {
	return filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		return f(strings.TrimPrefix(path[len(filepath.Clean(root)):], "/"), info)
	})
}

// KeepInstalled returns an apt.conf(5) fragment that protects kernels from `apt autoremove`, which only knows the one
// that runs on its own node.
func KeepInstalled(releases ...string) string {
	text := "// Written by ssi: the kernels that this node uses.\n"
	for _, r := range slices.Compact(slices.Sorted(slices.Values(releases))) {
		if r != "" {
			text += fmt.Sprintf("APT::NeverAutoRemove:: \"^linux-image-%s(-unsigned)?$\";\n", regexp.QuoteMeta(r))
		}
	}
	return text
}
