package config

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/testkit"
)

func readText(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	testkit.Must(t, err)
	return string(b)
}

// Every TOML snippet of the manual keeps its meaning when it is appended to the shipped file.
func TestManualSnippets(t *testing.T) {
	shipped := readText(t, "../../docs/ssi.toml")
	pages, err := filepath.Glob("../../docs/*.md")
	testkit.Must(t, err)
	found := 0
	for _, page := range append(pages, "../../README.md") {
		for _, m := range regexp.MustCompile("(?s)```toml\n(.*?)```").FindAllStringSubmatch(readText(t, page), -1) {
			found++
			snippet := m[1]
			if strings.Contains(snippet, `in the ssi.toml that has root = "cfs"`) {
				snippet = "root = \"cfs\"\n" + snippet
			}
			alone, _ := Parse(page, snippet)
			added, err := Parse("ssi.toml", shipped+snippet)
			if err != nil || !cmp.Equal(alone, added) || cmp.Equal(added, Default()) {
				t.Errorf("%s: error %v, or no effect:\n%s", page, err, snippet)
			}
			if again, err := Parse("formatted", added.Format()); err != nil || len(Changes(added, again)) > 0 {
				t.Errorf("%s: error %v, or Format changed the meaning:\n%s", page, err, added.Format())
			}
		}
	}
	if found < 10 {
		t.Errorf("found only %d snippets", found)
	}
}

func TestLineEnds(t *testing.T) {
	for _, end := range []string{"\n", "\r\n", "\r"} {
		load := func(lines ...string) (Config, error) {
			return Load(testkit.WriteFile(t, t.TempDir()+"/f", "\ufeff"+strings.Join(lines, end), 0o644))
		}
		if c, err := load("# comment", `rack = "r1"`); err != nil || c.Rack != "r1" {
			t.Errorf("%q: rack %q, %v", end, c.Rack, err)
		}
		for _, bad := range []string{"max_voters = 2", "# \xe4"} {
			if _, err := load("# comment", "", bad); err == nil || !strings.Contains(err.Error(), "/f:3:1: ") {
				t.Errorf("%q: %q: %v", end, bad, err)
			}
		}
	}
}

func TestEditingMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"[time]\nroot = 'cfs'":             `^f:2:1: .*before the first \[table\]`,
		"\nservices = true":                `^f:2:1: .*belongs in \[machine\]`,
		"\naddr = '10.0.0.256'":            `^f:2:1: addr: `,
		"hooks_dir = '/etc/ssi/'":          `^f:1:1: hooks_dir: .*write "/etc/ssi"`,
		"name = 'n1.example.org.'":         `^f:1:1: name: .*end with a letter or digit`,
		"cvip.address = ['10.0.0.255/24']": `^f:1:6: cvip.address: .*broadcast address`,
		"cvip.address = ['10.0.0.0/24']":   `^f:1:6: cvip.address: .*network address`,
		"netboot.router = '10.0.0.0/24'":   `^f:1:9: netboot.router: .*network address`,
		"\nweb.listen = 'x'":               `^f:2:5: web.listen: `,
		"[[interface]]\nname = 'a'\ngateway = 'x'\nroutes = [{to = '::/0'}]": `^f:3:1: interface.gateway: `,
		"classes = ['" + strings.Repeat("a", 33) + "']":                      `^f:1:1: classes: `,
		"classes = [" + strings.Repeat("'a',", 17) + "]":                     `^f:1:1: classes: `,
	} {
		if _, err := Parse("f", text); err == nil || !regexp.MustCompile(want).MatchString(err.Error()) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestSyntaxHints(t *testing.T) {
	for text, want := range map[string]string{
		"cvip.address = [10.0.0.50]": "in straight quotes", "rack = a": "in straight quotes",
		"rack = “a”": "in straight quotes", "[cvip]\n[cvip]": "edit the earlier one",
		"log_level = info": "in straight quotes", "devices.wait = 5m": "in straight quotes",
		"netboot.mode = off": "in straight quotes", "classes = [\n a,\n]": "in straight quotes",
		"capable = True": "capable must be true or false", "[time]\nserve = no": "serve must be true or false",
		"max_voters = three": "max_voters must be a whole number", "; note": "comments start with #",
		"// note": "comments start with #", "rack\u00a0= 'a'": "no-break space", "rack =\u00a0'a'": "no-break space",
	} {
		if _, err := Parse("f", text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

// A syntax error is reported where it has to be corrected, whatever follows it.
func TestSyntaxPlaces(t *testing.T) {
	for mistake, want := range map[string]string{
		"[cvip":                         "f:2:6: ",
		"[[interface]":                  "f:2:12: ",
		"; note":                        "f:2:1: ",
		"rack":                          "f:2:5: ",
		"rack =":                        "f:2:7: ",
		"rack = 'a":                     "f:2:10: ",
		"rack = 'a'\nrack = 'b'":        "f:3:1: ",
		"classes = ['a'":                "f:2:11: this [ is not closed",
		"classes = ['a',":               "f:2:11: this [ is not closed",
		"classes = [\n'a', # ]\n'b'":    "f:2:11: this [ is not closed",
		"interface = [{name = 'a'}":     "f:2:13: this [ is not closed",
		"time = {serve = true":          "f:2:8: this { is not closed",
		`rack = """a`:                   `f:2:8: this """ is not closed`,
		"classes = [\n'a'\n'b'\n]":      "f:4:1: expected a comma",
		"interface = [{\nname = a,\n}]": "f:3:8: expected value",
	} {
		for _, rest := range []string{"", "# comment\n\n", "\n# comment\n  profile = 'lan'\n", "[web]\n", "[[storage]]\n"} {
			text := "# comment\n" + mistake + "\n" + rest
			if _, err := Parse("f", text); err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%q: got %v, want %s", text, err, want)
			}
		}
	}
}
