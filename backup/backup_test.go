package backup

import (
	"bytes"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/backup/pax"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/testkit"
)

// sample is a snapshot with some keys and files.
func sample(t testing.TB, format int, store *registry.Store, files ...*pax.File) []byte {
	s := Summary{Format: format, Version: "v9", Time: time.Unix(1e9, 5), Node: 1, Revision: 70}
	var members, all bytes.Buffer
	testkit.Must(t, writeHead(&members, s.Snapshot, store.View()))
	for _, f := range files {
		testkit.Must(t, pax.Write(&members, f, bytes.NewReader(make([]byte, f.Size))))
	}
	testkit.Must(t, s.write(&all, &members))
	return all.Bytes()
}

func usual(t testing.TB) []byte {
	store := registry.NewStore()
	testkit.Must(t, key{Key: "/a", Value: []byte("b")}.put(store))
	return sample(t, format, store, &pax.File{Path: "root/a", Mode: unix.S_IFREG, Size: 600,
		Extents: []pax.Extent{{From: 512, To: 600}}, Xattrs: map[string]string{"user.a": "b"}},
		&pax.File{Path: "root/b", Link: "root/a", Mtime: time.Unix(1, 0)})
}

func read(b []byte, add func(*pax.File, io.Reader) error) error {
	r, err := NewReader(bytes.NewReader(b))
	if err != nil {
		return err
	}
	return r.Files(add)
}

func refused(t *testing.T, b []byte, says string) {
	t.Helper()
	if err := read(b, nil); err == nil || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "\n") {
		t.Fatalf("%d bytes: %v, want a line with %q", len(b), err, says)
	}
}

func TestCutOrDamaged(t *testing.T) {
	b := usual(t)
	testkit.Must(t, read(b, nil))
	for at := 0; at < len(b); at += 8 { // so also between the blocks
		if at > len(manifestName) {
			refused(t, b[:at], "it is truncated")
		}
		b[at] ^= 1 << (at % 7)
		refused(t, b, "")
		b[at] ^= 1 << (at % 7)
	}
}

func TestForeignFiles(t *testing.T) {
	empty := registry.NewStore()
	var image bytes.Buffer // of a container
	testkit.Must(t, writeText(&image, manifestName, time.Unix(1, 0), []byte(`[{"Config": "a"}]`)))
	refused(t, nil, "it is empty")
	refused(t, []byte("\x1f\x8b\x08"), "compressed")
	refused(t, image.Bytes(), "not an ssi snapshot")
	refused(t, sample(t, format+1, empty), `use version "v9"`)
	refused(t, append(usual(t), usual(t)...), "unexpected data after its end")
	refused(t, sample(t, format, empty, &pax.File{Path: "rooted", Mode: unix.S_IFREG}), "not a file in the saved root")
	refused(t, sample(t, format, empty, &pax.File{Path: "root/a", Link: registryName}), "not a file in the saved root")
	refused(t, sample(t, format, empty, &pax.File{Path: "root/../a", Mode: unix.S_IFREG}), "leads out")
	testkit.Must(t, read(append(usual(t), make([]byte, 10240)...), nil))
}

func TestWhatComesBack(t *testing.T) {
	lasting := []string{"/app/a", "/sys/lvs/ports", "/sys/netboot/machine/a", api.KeyServices, "/system"}
	store := registry.NewStore()
	apply := func(command []byte, err error) *registry.Result {
		testkit.Must(t, err)
		result, err := registry.DecodeResult(store.Apply(0, command))
		testkit.Must(t, err)
		return result
	}
	for _, name := range append([]string{api.KeyRoot, api.KeyMounts, api.KeyRootSecret, "/sys/secret/ca-key",
		"/sys/token/a", "/sys/shutdown/1", "/sys/dlm/spaces/1", "/sys/mirrors/a", "/sys/netboot/boot/a",
		"/sys/lvs/offers/1"}, lasting...) {
		apply(registry.EncodeTxn(true, nil, registry.PutOp(name, []byte(`{"held":{"db":[2]},"moved":{"web":3}}`), 0)))
	}
	lease := apply(registry.EncodeGrant(1, time.Minute), nil).GetLease()
	apply(registry.EncodeTxn(false, nil, registry.PutOp("/app/alive", nil, lease)))
	b := sample(t, format, store)
	if bytes.Contains(b, []byte("secret")) {
		t.Error("the snapshot has secrets")
	}
	r, err := NewReader(bytes.NewReader(b))
	testkit.Must(t, err)
	entries, _, _ := r.Registry.View().List("", 0, "")
	var got []string
	for _, e := range entries {
		got = append(got, e.Key)
		if v := string(e.Value); e.Mod <= r.Revision || !strings.Contains(v, "web") ||
			strings.Contains(v, "db") == (e.Key == api.KeyServices) {
			t.Errorf("%s is %s at revision %d", e.Key, v, e.Mod)
		}
	}
	if !slices.Equal(got, lasting) {
		t.Errorf("%v, want %v", got, lasting)
	}
}

func FuzzReader(f *testing.F) {
	f.Add(usual(f))
	f.Fuzz(func(t *testing.T, b []byte) {
		read(b, func(f *pax.File, _ io.Reader) error {
			if !filepath.IsLocal(f.Path) || f.Type() == 0 && !filepath.IsLocal(f.Link) ||
				slices.ContainsFunc(f.Extents, func(e pax.Extent) bool { return e.From < 0 || e.To > f.Size }) {
				t.Fatalf("%+v", f)
			}
			return nil
		})
	})
}
