package cfstest_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
)

// longAgo is after all times that the tests set, and before all that a clock gives.
const longAgo = 1 << 30

// dirent is an entry of a directory.
type dirent struct {
	name string
	kind uint8
	ino  uint64
}

// entries lists an open directory from its beginning, sorted, asking for so many bytes at a time.
func entries(fd, bytesAtATime int) (all []dirent, err error) {
	if _, err := unix.Seek(fd, 0, 0); err != nil {
		return nil, err
	}
	for buf := make([]byte, bytesAtATime); ; {
		n, err := unix.Getdents(fd, buf)
		if err != nil || n == 0 {
			slices.SortFunc(all, func(a, b dirent) int { return strings.Compare(a.name, b.name) })
			return all, err
		}
		for b := buf[:n]; len(b) > 0; b = b[binary.NativeEndian.Uint16(b[16:]):] {
			all = append(all, dirent{unix.ByteSliceToString(b[19:]), b[18], binary.NativeEndian.Uint64(b)})
		}
	}
}

// entriesAt lists a directory without . and ..
func entriesAt(dir int, path string) ([]dirent, error) {
	fd, err := unix.Openat(dir, path, unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	all, err := entries(fd, 4096)
	return slices.DeleteFunc(all, func(e dirent) bool { return e.name == "." || e.name == ".." }), err
}

// attributes is what two file systems must agree on after the same operations. A time that was set is exact; of
// one that the clock gave, only that counts.
func attributes(st *unix.Stat_t) string {
	mode := st.Mode
	if idleSetGID(st) {
		mode &^= unix.S_ISGID
	}
	text := fmt.Sprintf("mode %o owner %d:%d links %d device %x", mode, st.Uid, st.Gid, st.Nlink, st.Rdev)
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		text += fmt.Sprint(" size ", st.Size)
	}
	if st.Mtim.Sec < longAgo {
		text += fmt.Sprint(" mtime ", st.Mtim)
	}
	return text
}

// idleSetGID reports whether a file is set-group-ID but not executable by its group, which means nothing. A write
// keeps that for members of the group, and FUSE does not tell the supplementary ones.
func idleSetGID(st *unix.Stat_t) bool {
	return st.Mode&(unix.S_IFMT|unix.S_ISGID|unix.S_IXGRP) == unix.S_IFREG|unix.S_ISGID
}

func xattrNames(list []byte) []string {
	return slices.Sorted(slices.Values(strings.FieldsFunc(string(list), func(r rune) bool { return r == 0 })))
}

// tree describes all below a directory, a line for each name. exact adds what only views of the same file system have
// in common.
func tree(root string, exact bool) (lines []string, err error) {
	first := map[uint64]string{}
	var walk func(dir string) error
	walk = func(dir string) error {
		all, err := entriesAt(unix.AT_FDCWD, root+dir+"/.")
		if err != nil {
			return fmt.Errorf("list %s: %w", root+dir, err)
		}
		for _, e := range all {
			path := dir + "/" + e.name
			if path == "/.cfs" && strings.HasSuffix(root, "/export") {
				continue
			}
			line, err := describeEntry(root+path, e, exact)
			if err != nil {
				return fmt.Errorf("%s is listed, but: %w", root+path, err)
			}
			if other, ok := first[e.ino]; ok {
				line += " the same as " + other
			} else {
				first[e.ino] = path
			}
			if lines = append(lines, path+": "+line); e.kind == unix.DT_DIR {
				if err := walk(path); err != nil {
					return err
				}
			}
		}
		return nil
	}
	err = walk("")
	return lines, err
}

func describeEntry(path string, e dirent, exact bool) (string, error) {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); err != nil {
		return "", fmt.Errorf("lstat: %w", err)
	}
	if st.Ino != e.ino || uint8(st.Mode>>12) != e.kind {
		return "", fmt.Errorf("it is inode %d of type %d, not %d of type %d", st.Ino, st.Mode>>12, e.ino, e.kind)
	}
	line := attributes(&st)
	if exact {
		line += fmt.Sprintf(" inode %d mtime %v", st.Ino, st.Mtim)
	}
	switch e.kind {
	case unix.DT_REG:
		content, err := os.ReadFile(path)
		if err != nil {
			return "", err
		}
		line += fmt.Sprintf(" content %d/%08x", len(content), crc32.ChecksumIEEE(content))
	case unix.DT_LNK:
		target, err := os.Readlink(path)
		if err != nil {
			return "", err
		}
		line += " -> " + target
	}
	buf := make([]byte, 1024)
	n, err := unix.Llistxattr(path, buf)
	if err != nil {
		return "", fmt.Errorf("listxattr: %w", err)
	}
	for _, name := range xattrNames(buf[:n]) {
		if n, err = unix.Lgetxattr(path, name, buf); err != nil {
			return "", fmt.Errorf("getxattr %s: %w", name, err)
		}
		line += fmt.Sprintf(" %s=%x", name, buf[:n])
	}
	return line, nil
}

// sameTree says how the trees differ from the first. It reads the first one last.
func sameTree(exact bool, want string, others ...string) error {
	var trees [][]string
	for _, root := range append(slices.Clone(others), want) {
		lines, err := tree(root, exact)
		if err != nil {
			return err
		}
		trees = append(trees, lines)
	}
	wanted, diff := trees[len(others)], ""
	for i, root := range others {
		diff += onlyIn(root, trees[i], wanted) + onlyIn(want, wanted, trees[i])
	}
	if diff != "" {
		return fmt.Errorf("the trees differ:%s", diff)
	}
	return nil
}

func onlyIn(root string, lines, others []string) (text string) {
	for _, line := range lines {
		if !slices.Contains(others, line) {
			text += "\n  " + root + line
		}
	}
	return text
}

// allAgree checks that all nodes have the same tree and, after they have synced, the export too.
func allAgree(c *cfstest.Cluster) error {
	var dirs []string
	var syncs []cfstest.Step
	for node := 1; node <= c.Nodes(); node++ {
		dirs, syncs = append(dirs, c.Dir(node)), append(syncs, cfstest.Sync(node))
	}
	if err := sameTree(true, dirs[0], dirs[1:]...); err != nil {
		return err
	}
	if err := c.Try(syncs...); err != nil {
		return err
	}
	return sameTree(true, c.Export, dirs...)
}

// sameBytes says where what was read from an offset differs.
func sameBytes(got, want []byte, offset int) error {
	if bytes.Equal(got, want) {
		return nil
	}
	from, to := 0, min(len(got), len(want))
	for from < to && got[from] == want[from] {
		from++
	}
	for to > from && got[to-1] == want[to-1] {
		to--
	}
	return fmt.Errorf("%d bytes, want %d; they differ from %d to %d: %x, want %x", len(got), len(want), offset+from,
		offset+to, got[from:min(from+8, len(got))], want[from:min(from+8, len(want))])
}

// stamp fills b with bytes that are not zero and tell the step that wrote them: those at even places are its number,
// modulo 255, plus one.
func stamp(b []byte, step int) []byte {
	for i := range min(len(b), 502) {
		b[i] = byte(1 + (step+i%2*i)%255)
	}
	for n := 502; n < len(b); n *= 2 {
		copy(b[n:], b[:n])
	}
	return b
}
