package image

import (
	"bytes"
	"os"
	"testing"

	"ssi/internal/testkit"
)

// checkpoint saves the process as `ssi checkpoint --kill` does. check precedes the writing.
func (s *subject) checkpoint(check func(*Snapshot) error) ([]byte, error) {
	var image bytes.Buffer
	err := Checkpoint(s.Context(), s.pid, true, func(snapshot *Snapshot) error {
		if check != nil {
			if err := check(snapshot); err != nil {
				return err
			}
		}
		return snapshot.Save(&image)
	})
	return image.Bytes(), err
}

// startScript starts a Python program in a new directory. After its set-up, it executes each line of input.
func startScript(t *testing.T, setUp string) (s *subject, dir string) {
	needAMD64(t)
	testkit.NeedRoot(t, "it restores a process")
	dir = testkit.Dir(t)
	testkit.Must(t, os.Chmod(dir, 0o755))
	return startSubject(t, testkit.Program(t, "/usr/bin/python3"), "-Suc", `import ctypes, mmap, os, sys
os.chdir(sys.argv[1])
def create(name):
    os.makedirs(os.path.dirname(name) or ".", exist_ok=True)
    fd = os.open(name, os.O_RDWR | os.O_CREAT, 0o666); os.ftruncate(fd, 1); return fd
`+setUp+`
for line in sys.stdin: exec(line); print("ok")`, dir), dir
}

func TestRestartFindsAnotherLink(t *testing.T) {
	const onlyMapped = "libc = ctypes.CDLL(None); libc.mmap.restype = ctypes.c_void_p\n" +
		"at = libc.mmap(None, 1, 3, mmap.MAP_SHARED, fd, 0); os.close(fd)"
	for name, tc := range map[string]struct{ link, setUp, write string }{
		"open":              {"a/b/new", "", `os.write(fd, b"x")`},
		"mapped":            {"a/b/new", onlyMapped, `ctypes.memset(at, ord("x"), 1)`},
		"name in use again": {"a/b/new", `os.close(create("a/b/old (deleted)"))`, `os.write(fd, b"x")`},
		"another directory": {"c/d/new", `os.removedirs("a/b")`, `os.write(fd, b"x")`},
	} {
		t.Run(name, func(t *testing.T) {
			s, dir := startScript(t, `fd = create("a/b/old"); os.link("a/b/old", "new"); os.renames("new", "`+tc.link+
				`"); os.unlink("a/b/old")`+"\n"+tc.setUp)
			image, err := s.checkpoint(nil)
			testkit.Must(t, err)
			testkit.Must(t, s.restart(image, nil))
			s.do(tc.write)
			if got, err := os.ReadFile(dir + "/" + tc.link); string(got) != "x" {
				t.Errorf("the other link has %q, %v", got, err)
			}
		})
	}
}

func TestUnrestartableProcessIsNotKilled(t *testing.T) {
	const nobody = "; os.setresuid(65534, 65534, 65534)"
	for reason, setUp := range map[string]string{
		"the file's other links were not found": `create("old"); os.mkdir("hidden", 0o700); ` +
			`os.link("old", "hidden/new"); os.unlink("old")` + nobody,
		"could not enter its working directory": `os.mkdir("hidden", 0o700); os.chdir("hidden")` + nobody,
	} {
		t.Run(reason, func(t *testing.T) {
			s, _ := startScript(t, setUp)
			image, err := s.checkpoint(nil)
			if wantRefusal(t, err, reason); err == nil {
				t.Fatalf("the restart returns %v", s.restart(image, nil))
			}
			s.do("")
		})
	}
}
