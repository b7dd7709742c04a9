package release

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"

	"ssi/internal/api"
)

// unpack finds the program in a file, whatever the name of that.
func unpack(b []byte) ([]byte, error) {
	if bytes.HasPrefix(b, []byte(elf.ELFMAG)) {
		return b, nil
	}
	if members, isDeb := bytes.CutPrefix(b, []byte("!<arch>\n")); isDeb {
		b = dataOf(members)
	}
	r, err := decompress(b)
	for files := tar.NewReader(io.LimitReader(r, 2*api.MaxProgram)); err == nil; {
		var h *tar.Header
		h, err = files.Next()
		if err == nil && h.Typeflag == tar.TypeReg && strings.HasSuffix("/"+h.Name, "/sbin/ssi") {
			return readAll(files, api.MaxProgram)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil, errors.New("the archive has no sbin/ssi")
	}
	return nil, fmt.Errorf("not an executable, .deb or .tar.gz: %w", err)
}

// dataOf is the member data.tar of the members of a deb(5), if there is one.
func dataOf(members []byte) []byte {
	const header, sizeAt, sizeEnd = 60, 48, 58 // struct ar_hdr of ar.h
	for len(members) >= header {
		size, err := strconv.Atoi(string(bytes.TrimSpace(members[sizeAt:sizeEnd])))
		if err != nil || size < 0 || size > len(members)-header {
			break
		} else if bytes.HasPrefix(members, []byte("data.tar")) {
			return members[header:][:size]
		}
		members = members[min(header+size+size%2, len(members)):]
	}
	return nil
}

func decompress(b []byte) (io.Reader, error) {
	r := bytes.NewReader(b)
	switch {
	case bytes.HasPrefix(b, []byte("\x1f\x8b")):
		return gzip.NewReader(r)
	case bytes.HasPrefix(b, []byte("\xfd7zXZ")):
		return xz.NewReader(r)
	case bytes.HasPrefix(b, []byte("\x28\xb5\x2f\xfd")):
		return zstd.NewReader(r, zstd.WithDecoderConcurrency(1)) // so it has no goroutine to end
	}
	return r, nil
}
