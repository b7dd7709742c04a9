package loadlist

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
)

const maxNames = 1024

// OfNode reports whether a clean absolute path is in a directory that each node has for itself, whatever its root is.
func OfNode(name string) bool {
	return slices.ContainsFunc([]string{"/tmp/", "/var/tmp/", "/run/", "/var/run/", "/dev/", "/proc/", "/sys/",
		"/cluster/"}, func(dir string) bool { return strings.HasPrefix(name+"/", dir) })
}

// Names is the absolute paths that a command may mean, beginning with its working directory dir. No descriptor tells
// of a file that a program is going to open, so each word of its arguments counts as one: also within an option or
// the script of a shell. The error says why the command means this node, as far as the words show that.
func Names(dir string, argv, env []string) ([]string, error) {
	if OfNode(dir) {
		return nil, fmt.Errorf("its working directory %.80q is local to this node", dir)
	}
	fifo := slices.ContainsFunc(env, func(v string) bool {
		return strings.HasPrefix(v, "MAKEFLAGS=") && strings.Contains(v, "--jobserver-auth=fifo:")
	})
	names, known := []string{dir}, map[string]bool{}
	for i, arg := range argv {
		for _, word := range wordsIn(arg) {
			switch base := path.Base(word); {
			case base == "mktemp" || base == "tempfile":
				return nil, fmt.Errorf("%s creates a node-local file that other programs use", base)
			case fifo && takesJobs(base):
				return nil, errors.New("it uses make's jobserver fifo, which is local to this node")
			}
			if !path.IsAbs(word) {
				word = strings.TrimSuffix(dir, "/") + "/" + word
			}
			switch clean := path.Clean(word); {
			case i == 0, known[word],
				slices.Contains([]string{"/dev/null", "/dev/zero", "/dev/random", "/dev/urandom"}, clean):
			case OfNode(clean):
				return nil, fmt.Errorf("it names %.80q, which is local to this node", clean)
			case len(names) == maxNames:
				return nil, fmt.Errorf("it has more than %d words that may be files", maxNames)
			default:
				names, known[word] = append(names, word), true
			}
		}
	}
	return names, nil
}

// wordsIn is an argument, its parts, and what follows the letters of an option in these.
func wordsIn(arg string) []string {
	words := strings.FieldsFunc(arg, func(r rune) bool { return strings.ContainsRune(" \t\n=,:;@<>|&(){}'\"`", r) })
	for _, w := range words {
		if len(w) > 2 && w[0] == '-' && w[1] != '-' {
			words = append(words, w[2:])
		}
		if i := strings.IndexByte(w, '/'); i > 2 && w[0] == '-' {
			words = append(words, w[i:])
		}
	}
	if arg != "" && !slices.Contains(words, arg) {
		words = append(words, arg)
	}
	return words
}

// takesJobs reports whether a word is known to make a command a client of make's job server.
func takesJobs(word string) bool {
	return slices.Contains([]string{"make", "gmake", "cmake", "ninja", "cargo", "rustc", "-flto"}, word)
}

// Tied is the error of Names for a process of this machine that runs.
func Tied(pid int) error {
	dir, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid))
	if err == nil {
		_, err = Names(dir, wordsOf(pid, "cmdline"), wordsOf(pid, "environ"))
	}
	return err
}
