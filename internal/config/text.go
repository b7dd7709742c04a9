package config

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
)

// Text decodes a file as people save it: UTF-8, or UTF-16 as Windows programs write it,
// with or without a byte order mark. from is its name for messages. CRLF and CR become LF.
func Text(from string, b []byte) (string, error) {
	decoder := unicode.UTF8.NewDecoder()
	switch {
	case bytes.HasPrefix(b, []byte{0xff, 0xfe}), bytes.HasPrefix(b, []byte{0xfe, 0xff}):
		decoder = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewDecoder()
	case len(b) > 1 && b[0] != 0 && b[1] == 0: // UTF-16 that lost its mark begins with a Latin letter
		decoder = unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewDecoder()
	case len(b) > 1 && b[0] == 0 && b[1] != 0:
		decoder = unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM).NewDecoder()
	case !utf8.Valid(b):
		line := 1 + strings.Count(unixLines(b[:invalidAt(b)]), "\n")
		return "", &Error{File: from, Line: line, Col: 1, Text: "not UTF-8: save the file as UTF-8"}
	}
	text, err := decoder.Bytes(b)
	if err != nil {
		return "", &Error{File: from, Text: fmt.Sprintf("invalid text encoding: %v", err)}
	}
	return strings.TrimPrefix(unixLines(text), "\ufeff"), nil
}

func unixLines(b []byte) string {
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(b))
}

// invalidAt is where the first byte stands that is not UTF-8.
func invalidAt(b []byte) int {
	at := 0
	for at < len(b) {
		r, n := utf8.DecodeRune(b[at:])
		if r == utf8.RuneError && n == 1 {
			break
		}
		at += n
	}
	return at
}
