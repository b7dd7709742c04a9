package release

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

const program = "\x7fELF program"

// published is what the real tools make of it.
const published = `mkdir -p p/usr/sbin p/usr/bin p/DEBIAN; chmod -R 755 p; cp ssi p/usr/sbin; ln -s /sbin/ssi p/usr/bin/ssi
printf 'Package: ssi\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: b\n' >p/DEBIAN/control
for z in xz gzip zstd none; do dpkg-deb -Z$z -b p $z.deb; done
tar czf 'ssi (1).tgz' -C p .; tar czf other.tgz -C p DEBIAN; head -c 300 xz.deb >cut.deb; head -c 60 other.tgz >cut.tgz
echo '<html>' >page; : >empty; cp ssi changed; sha256sum ssi *.deb *.tgz page empty changed >SHA256SUMS
for name in bare tag binary windows unlisted; do cp ssi $name; done
sha256sum bare | cut -c-64 >bare.sha256; sha256sum --tag tag >tag.sha256; sha256sum -b ./binary >binary.sha256
sha256sum windows | sed 's/^[^ ]*/\U&/; s/$/\r/; s/^/\xef\xbb\xbf/' >windows.sha256
for key in our their; do minisign -G -W -p $key.pub -s $key.key; done; sed 's/$/\r/' our.pub >crlf.pub
minisign -S -s our.key -m unlisted changed; echo >>changed`

func TestProgram(t *testing.T) {
	testkit.Program(t, "minisign")
	t.Chdir(t.TempDir())
	testkit.WriteFile(t, "ssi", program, 0o755)
	if out, err := exec.Command("sh", "-ec", published).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	files := http.NewServeMux()
	plain, secure := httptest.NewServer(files), httptest.NewTLSServer(files)
	defer plain.Close()
	defer secure.Close()
	files.Handle("/", http.FileServer(http.Dir(".")))
	files.Handle("/moved", http.RedirectHandler(plain.URL+"/ssi", http.StatusFound))
	files.HandleFunc("/signed/{name}", func(w http.ResponseWriter, r *http.Request) { // as S3 treats presigned URLs
		if name := r.PathValue("name"); r.URL.RawQuery == "hush="+name || r.URL.RawQuery == "" && name == "SHA256SUMS" {
			http.ServeFile(w, r, name)
		} else {
			w.WriteHeader(http.StatusForbidden)
		}
	})
	signed := func(name string) string { return secure.URL + "/signed/" + name + "?hush=" + name }
	sum := fmt.Sprintf("%x", sha256.Sum256([]byte(program)))
	for s, refusal := range map[Source]string{
		{Name: "ssi"}: "", {Name: "xz.deb"}: "", {Name: "gzip.deb"}: "", {Name: "zstd.deb"}: "", {Name: "none.deb"}: "",
		{Name: "ssi (1).tgz"}: "", {Name: "bare"}: "", {Name: "tag"}: "", {Name: "binary"}: "", {Name: "windows"}: "",
		{Name: "unlisted", SHA256: sum}: "", {Name: "unlisted", Key: "crlf.pub"}: "", {Name: secure.URL + "/xz.deb?a=b"}: "",
		{Name: plain.URL + "/unlisted", Key: "our.pub"}: "", {Name: plain.URL + "/ssi", SHA256: sum}: "",
		{Name: signed("ssi")}: "", {Name: signed("unlisted"), Key: "our.pub", Signature: "unlisted.minisig"}: "",
		{Name: signed("unlisted"), Key: "our.pub", Signature: signed("unlisted.minisig")}: "",

		{Name: signed("unlisted"), Key: "our.pub"}:                    "use --signature",
		{Name: "page", Key: "our.pub", Signature: "unlisted.minisig"}: "was not signed by",

		{Name: "unlisted"}:                         "cannot verify the file",
		{Name: plain.URL + "/ssi"}:                 "cannot verify the file",
		{Name: secure.URL + "/moved"}:              "plain HTTP",
		{Name: "changed"}:                          "the file is damaged",
		{Name: "xz.deb", SHA256: sum}:              "the file is damaged",
		{Name: "changed", Key: "our.pub"}:          "was not signed by",
		{Name: "unlisted", Key: "their.pub"}:       "was not signed by",
		{Name: "ssi", Key: "our.pub", SHA256: sum}: "a signature by our.pub is required",
		{Name: "ssi", Key: "our.key"}:              "not a minisign public key",
		{Name: "ssi", Key: "none"}:                 "none: no such file",
		{Name: "other.tgz"}:                        "no sbin/ssi",
		{Name: "cut.deb"}:                          "no sbin/ssi",
		{Name: "empty"}:                            "no sbin/ssi",
		{Name: "cut.tgz"}:                          "unexpected EOF",
		{Name: "page"}:                             "not an executable",
		{Name: "p"}:                                "is a directory",
		{Name: "ssi", Key: "/dev/zero"}:            "larger than 1 MiB",
		{Name: "ftp://a:hush@b/ssi"}:               "not an http or https URL",

		{Name: strings.Replace(plain.URL, "//", "//a:hush@", 1) + "/none?hush"}: "does not exist",
	} {
		s.Client, s.Progress = secure.Client(), io.Discard
		got, err := s.Program(t.Context())
		said := fmt.Sprint(err)
		if !strings.Contains(said, cmp.Or(refusal, "<nil>")) || err == nil && string(got) != program ||
			strings.Contains(said, "\n") || strings.Contains(said, "hush") {
			t.Errorf("%s, key %q: %q, %v; want %q", s.Name, s.Key, got, err, refusal)
		}
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(fmt.Appendf(nil, "!<arch>\n%-48s%-12d.%-48s%-12d", "control", 1, "data.tar", -1))
	f.Add([]byte("\x1f\x8b"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if got, err := unpack(b); got == nil && err == nil {
			t.Error("no program, and no reason")
		}
	})
}
