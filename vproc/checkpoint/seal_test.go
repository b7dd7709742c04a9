package checkpoint

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/vproc/image"
)

func testKey(b byte) []byte { return bytes.Repeat([]byte{b}, KeySize) }

// sealParts returns an image with a record for each small part.
func sealParts(t testing.TB, parts ...[]byte) []byte {
	var file bytes.Buffer
	w, err := Seal(&file, testKey(1))
	testkit.Must(t, err)
	for _, part := range parts {
		_, err := w.Write(part)
		testkit.Must(t, err)
	}
	return file.Bytes()
}

// unsealAll returns the content before the first error. Only the content knows its end, so there always is one.
func unsealAll(file, key []byte) ([]byte, error) {
	r, err := Unseal(bytes.NewReader(file), key)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

func TestSeal(t *testing.T) {
	content := bytes.Repeat([]byte("secret"), maxRecord/2)
	file := sealParts(t, content)
	if got, _ := unsealAll(file, testKey(1)); !bytes.Equal(got, content) {
		t.Errorf("got %d bytes that differ from the %d sealed", len(got), len(content))
	}
	if bytes.Contains(file, []byte("secret")) {
		t.Error("the file shows its content")
	}
	if got, err := unsealAll(file, testKey(2)); len(got) > 0 || !errors.Is(err, image.ErrDamaged) {
		t.Errorf("another key gives %d bytes and %v", len(got), err)
	}
}

// TestChangedImage: no change makes a reader return anything but a proper prefix of the content.
func TestChangedImage(t *testing.T) {
	const recordSize = 4 + 3 + tagSize
	file, other := sealParts(t, []byte("one"), []byte("two")), sealParts(t, []byte("one"), []byte("six"))
	header, first, second := file[:headerSize], file[headerSize:][:recordSize], file[headerSize+recordSize:]
	changed := [][]byte{slices.Concat(header, second, first), slices.Concat(header, first, first),
		slices.Concat(header, second), slices.Concat(header, first, other[headerSize+recordSize:])}
	for i := range file {
		flipped := slices.Clone(file)
		flipped[i] ^= 1
		changed = append(changed, flipped, file[:i])
	}
	for i, file := range changed {
		if got, err := unsealAll(file, testKey(1)); err == nil || len(got) > 0 && string(got) != "one" {
			t.Errorf("change %d gives %q and %v", i, got, err)
		}
	}
}

func FuzzUnseal(f *testing.F) {
	f.Add(sealParts(f, []byte("one")))
	f.Fuzz(func(t *testing.T, file []byte) {
		if got, _ := unsealAll(file, testKey(1)); len(got) > 0 && string(got) != "one" {
			t.Errorf("got %q, which was never sealed", got)
		}
		_, _ = ReadManifest(bytes.NewReader(file)) // it must not panic
	})
}

func TestManifest(t *testing.T) {
	job := []*image.Child{{Pid: 10, Group: -1, Session: -2}, {Pid: 12, Group: 9, Session: 8}, {Pid: 14, Group: 9, Session: 8}}
	want := Describe(10, &image.Process{Job: job, Threads: []*image.Thread{{Tid: 10}, {Tid: 11}}},
		&image.Process{Job: job, Threads: []*image.Thread{{Tid: 12}, {Tid: 13}}})
	testkit.Equal(t, "the IDs", want.IDs, []id.PID{8, 9, 10, 11, 12, 13, 14})
	var b bytes.Buffer
	testkit.Must(t, want.Write(&b))
	got, err := ReadManifest(&b)
	testkit.Must(t, err)
	testkit.Equal(t, "the manifest", got, want)
}
