package rexec_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

// Input that a command does not read remains available to the next program, as with a local command.
func TestInputIsLeftToTheNext(t *testing.T) {
	base := t.TempDir()
	m := boot(t, base, 1)
	boot(t, base, 2)
	long := strings.Repeat("0123456789abcde\n", 20<<10) // 320 KiB
	for _, c := range []struct{ name, in, script, want string }{
		{"reads nothing", "a\nb\nc\n", `while read h; do $ONNODE echo $h; done`, "a\nb\nc\n"},
		{"reads a line", "a\nb\nc\nd\n", `while read h; do $ONNODE sh -c 'read x; echo '$h' $x'; done`, "a b\nc d\n"},
		{"reads all", "a\nb\nc\n", `read h; $ONNODE cat; $ONNODE cat; echo end`, "b\nc\nend\n"},
		{"reads much", long, `$ONNODE cat | cksum; $ONNODE wc -c`, "CKSUM\n0\n"},
		{"reads a part of much", long, `$ONNODE dd bs=16 count=3 2>/dev/null; cat | wc -c`, strings.Repeat("0123456789abcde\n", 3) + fmt.Sprint(len(long)-48) + "\n"},
		{"closes it", "a\nb\n", `$ONNODE sh -c 'exec <&-; echo x'; cat`, "x\na\nb\n"},
		{"two at once", "1\n2\n3\n4\n5\n6\n", `w="$ONNODE sh -c 'while read x; do echo \$x; done'"; eval "$w" <&0 & eval "$w"; wait`, "SORTED"},
	} {
		for _, kind := range []string{"pipe", "file"} {
			if c.name == "two at once" && kind == "file" {
				continue // they share an offset, and each reads ahead
			}
			t.Run(c.name+"/"+kind, func(t *testing.T) {
				cmd := exec.Command("nsenter", "-t", fmt.Sprint(m.cmd.Process.Pid), "-m", "-p", "--", "bash", "-c", c.script)
				cmd.Env = append(os.Environ(), "SSI_SOCKET="+m.socket(), "ONNODE="+self(t)+" onnode 2")
				if cmd.Stdin = strings.NewReader(c.in); kind == "file" {
					path := base + "/in"
					testkit.Must(t, os.WriteFile(path, []byte(c.in), 0o600))
					f, err := os.Open(path)
					testkit.Must(t, err)
					defer f.Close()
					cmd.Stdin = f
				}
				out, errs, status := result(t, cmd)
				switch c.want {
				case "SORTED":
					lines := strings.Fields(out)
					if len(lines) != 6 {
						t.Errorf("%q %q %d", out, errs, status)
					}
					return
				case "CKSUM\n0\n":
					sum := exec.Command("cksum")
					sum.Stdin = strings.NewReader(c.in)
					b, err := sum.Output()
					testkit.Must(t, err)
					c.want = string(b) + "0\n"
				}
				if out != c.want || errs != "" || status != 0 {
					t.Errorf("%.100q %q %d, want %.100q", out, errs, status, c.want)
				}
			})
		}
	}
}
