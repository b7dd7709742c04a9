package loadlist

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"

	"golang.org/x/sys/unix"
)

const (
	// MaxSize is how many bytes of a file are read.
	MaxSize     = 64 << 10
	maxPrograms = 1024
)

// line is one that names a program, or is wrong.
type line struct {
	number int
	name   string // an absolute path, or a name without a slash
	err    error
}

// parse reads a file that has a program on each line. Blanks and quotes around it, empty lines and comments mean
// nothing.
func parse(b []byte) (lines []line) {
	cut := len(b) > MaxSize
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(decode(b[:min(len(b), MaxSize)]))
	all, programs := strings.Split(text, "\n"), 0
	for i, s := range all {
		name, err := nameIn(s)
		switch {
		case cut && i == len(all)-1:
			err = fmt.Errorf("the file has more than %d KiB; the rest is not read", MaxSize>>10)
		case err != nil:
		case name == "":
			continue
		case programs == maxPrograms:
			return append(lines, line{i + 1, "", fmt.Errorf("more than %d programs; the rest is not read", programs)})
		default:
			programs++
		}
		lines = append(lines, line{i + 1, name, err})
	}
	return lines
}

// decode takes off the mark of the byte order that editors of Windows write.
func decode(b []byte) string {
	marks := map[string]binary.ByteOrder{"\xff\xfe": binary.LittleEndian, "\xfe\xff": binary.BigEndian}
	for mark, order := range marks {
		if rest, ok := bytes.CutPrefix(b, []byte(mark)); ok {
			units := make([]uint16, len(rest)/2)
			_, _ = binary.Decode(rest, order, units) // there is enough
			return string(utf16.Decode(units))
		}
	}
	return strings.TrimPrefix(string(b), "\ufeff")
}

// nameIn is the program of a line, or "".
func nameIn(s string) (string, error) {
	for _, comment := range []string{" #", "\t#"} {
		s, _, _ = strings.Cut(" "+s, comment)
	}
	s = strings.TrimSpace(s)
	if len(s) > 2 && (s[0] == '"' || s[0] == '\'') && s[len(s)-1] == s[0] {
		s = s[1 : len(s)-1]
	}
	switch {
	case len(s) >= unix.PathMax:
		return "", fmt.Errorf("%.40q… is too long for a path", s)
	case strings.ContainsFunc(s, unicode.IsControl):
		return "", fmt.Errorf("%.80q has a control character; write one program on a line", s)
	case strings.IndexByte(s, '/') > 0:
		return "", fmt.Errorf("%.80q is neither an absolute path nor the name of a program", s)
	}
	return s, nil
}
