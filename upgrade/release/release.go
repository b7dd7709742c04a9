// Package release verifies a published ssi release by signature or checksum and extracts the binary. A release is a
// bare binary, a .tar.gz or a .deb, read from a file or over HTTP.
//
// Signatures use the minisign(1) format, and checksums the sha256sum(1) format. If a key is given, a signature is
// required.
//
// The package has no goroutines and no state. A release and its binary each have at most api.MaxProgram bytes and
// must arrive within fetchTime. The package must never unpack unverified data, or accept a checksum fetched over
// plain HTTP.
package release

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path"
	"regexp"
	"strings"
	"time"

	"aead.dev/minisign"

	"ssi/internal/api"
	"ssi/internal/config"
)

const (
	fetchTime = 30 * time.Minute
	maxText   = 1 << 20 // bytes of a signature, or a list of checksums
)

// Source says where a release is, and what vouches for it.
type Source struct {
	Name      string    // a file or a URL
	SHA256    string    // in hexadecimal; "": as NAME.sha256 or SHA256SUMS beside it says
	Key       string    // file with the public key that has made NAME.minisig; "": none
	Signature string    // file or URL of the signature; "": NAME.minisig
	Progress  io.Writer // gets all that is read
	Client    *http.Client
}

// Program fetches, verifies and unpacks it.
func (s Source) Program(ctx context.Context) ([]byte, error) {
	at, err := locate(s.Name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTime)
	defer cancel()
	b, err := s.read(ctx, *at, api.MaxProgram)
	if err == nil && s.Key != "" {
		err = s.checkSignature(ctx, *at, b)
	}
	if err == nil && (s.Key == "" || s.SHA256 != "") {
		err = s.checkSum(ctx, *at, b)
	}
	if err == nil {
		b, err = unpack(b)
	}
	if err != nil {
		return nil, fmt.Errorf("%s%s: %w", at.Host, at.Path, err) // without password and query
	}
	return b, nil
}

// locate parses a file name or URL. A file has no scheme.
func locate(name string) (*url.URL, error) {
	if !strings.Contains(name, "://") {
		return &url.URL{Path: name}, nil
	}
	at, err := url.Parse(name)
	if err != nil || at.Scheme != "http" && at.Scheme != "https" {
		return nil, errors.New("not an http or https URL")
	}
	return at, nil
}

func (s Source) read(ctx context.Context, at url.URL, limit int64) ([]byte, error) {
	r, err := s.open(ctx, at)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	return readAll(io.TeeReader(r, s.Progress), limit)
}

func (s Source) open(ctx context.Context, at url.URL) (io.ReadCloser, error) {
	if at.Scheme == "" {
		f, err := os.Open(at.Path)
		return f, errors.Unwrap(err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, at.String(), nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept-Encoding", "identity") // some servers call a .tar.gz an encoded tar
	resp, err := s.Client.Do(req)
	switch {
	case err != nil:
		return nil, errors.Unwrap(err)
	case resp.StatusCode == http.StatusNotFound:
		err = fs.ErrNotExist
	case resp.StatusCode != http.StatusOK:
		err = fmt.Errorf("the server returned %q", resp.Status)
	case at.Scheme == "https" && resp.TLS == nil:
		err = errors.New("the server redirects to plain HTTP")
	default:
		return resp.Body, nil
	}
	_ = resp.Body.Close()
	return nil, err
}

func readAll(r io.Reader, limit int64) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, limit+1))
	if int64(len(b)) > limit {
		return nil, fmt.Errorf("the file is larger than %d MiB", limit>>20)
	}
	return b, err
}

// text reads another file of the same server. The query may be a token for all its files, or the signature of a
// presigned URL, which is valid for one path only. A request that fails with it is therefore repeated without it.
func (s Source) text(ctx context.Context, at url.URL, file string) (string, error) {
	at.Path = file
	b, err := s.read(ctx, at, maxText)
	if err != nil && at.RawQuery != "" {
		at.RawQuery = ""
		if public, failed := s.read(ctx, at, maxText); failed == nil {
			b, err = public, nil
		}
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", file, err)
	}
	text, err := config.Text(file, b)
	return strings.TrimSpace(text), err
}

func (s Source) checkSignature(ctx context.Context, at url.URL, b []byte) error {
	var key minisign.PublicKey
	text, err := s.text(ctx, url.URL{}, s.Key)
	if err != nil {
		return err
	} else if key.UnmarshalText([]byte(text)) != nil {
		return fmt.Errorf("%s is not a minisign public key", s.Key)
	}
	signature := &at
	if signature.Path += ".minisig"; s.Signature != "" {
		if signature, err = locate(s.Signature); err != nil {
			return fmt.Errorf("--signature: %w", err)
		}
	}
	if text, err = s.text(ctx, *signature, signature.Path); err != nil {
		return fmt.Errorf("a signature by %s is required: %w; use --signature if it is elsewhere", s.Key, err)
	} else if !minisign.Verify(key, b, []byte(text)) {
		return fmt.Errorf("the file was not signed by %s, or was modified after signing", s.Key)
	}
	return nil
}

func (s Source) checkSum(ctx context.Context, at url.URL, b []byte) error {
	want := s.SHA256
	for _, list := range []string{at.Path + ".sha256", path.Join(path.Dir(at.Path), "SHA256SUMS")} {
		if want == "" && at.Scheme != "http" {
			text, _ := s.text(ctx, at, list) // it vouches for nothing then
			want = sumIn(text, path.Base(at.Path))
		}
	}
	if want == "" {
		return errors.New("cannot verify the file: use --sha256 or --key, " +
			"or put SHA256SUMS beside it (not over plain HTTP)")
	} else if got := fmt.Sprintf("%x", sha256.Sum256(b)); !strings.EqualFold(got, want) {
		return fmt.Errorf("its SHA-256 is %s, not %.64s: the file is damaged or is the wrong one", got, want)
	}
	return nil
}

// sumIn finds that of a file in what sha256sum(1) prints, also with --tag. A sum without a name counts, too.
func sumIn(list, name string) string {
	const sum = `([[:xdigit:]]{64})`
	line := regexp.MustCompile(`(?m)^(?:` + sum + `(?:[ \t]+\*?(.*?))?|SHA256 ?\((.*)\) ?= ` + sum + `)[ \t]*$`)
	for _, m := range line.FindAllStringSubmatch(list, -1) {
		if file := m[2] + m[3]; file == "" || file == "-" || path.Base(file) == name {
			return m[1] + m[4]
		}
	}
	return ""
}
