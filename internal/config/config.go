// Package config parses a node's configuration: /etc/ssi/ssi.toml, the kernel parameters that replace that file on a
// network-booted machine (FromParams), and the join file of a new machine.
//
// A missing file selects the defaults. An unknown key, or a value of the wrong type or out of range, is an error
// that gives the file, line, column and allowed values, so a node never starts with a misread setting. docs/ssi.toml
// describes every key, and a test checks it against the Go type.
//
// Decoding has three passes. The first decodes into generic values to find TOML syntax errors. The second (kinds)
// compares those values with the Go type to find unknown keys and wrong values, down to the array element. The third
// decodes into the Go type and runs its semantic checks. A scanner (places) maps a key path to its position in the
// file.
//
// Limits: MaxFile bytes, MaxInterfaces tables, and the limits documented with each setting.
//
// Apart from reading the given file, the package is pure, with no state or goroutines. It must never hold a secret
// other than the one-time token of a Join, which no message prints. It must never inspect the machine;
// internal/netconf checks whether an interface exists.
package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/BurntSushi/toml"
)

const (
	// Path is where the configuration of a node is.
	Path = "/etc/ssi/ssi.toml"
	// GoodPath holds the last configuration with which the node served.
	GoodPath = "/etc/ssi/.ssi.toml.good"
	// Port is the TCP port of ssi.
	Port = 1985
	// LogJSON is the value of log_format for lines of JSON.
	LogJSON = "json"

	// MaxFile is the size limit of the file in bytes.
	MaxFile = 1 << 20
	// MaxClasses is how many classes a node may belong to.
	MaxClasses = 16
	// MaxClass is the size limit of a class name in bytes. The membership has the same two limits.
	MaxClass = 32
	// MaxLocalFiles is how many paths local_files may have.
	MaxLocalFiles = 64
	// MaxName is how many bytes the name of a node or a class may have: as a
	// label of a host name (RFC 1123).
	MaxName = 63
)

// Config is the configuration of a node.
type Config struct {
	Profile string `toml:"profile"` // timing: fast, lan, wan
	Name    string `toml:"name"`    // of this node; "" is the host name
	// host:port where other nodes reach this one; "" finds the address of the default route
	Addr      string   `toml:"addr"`
	Listen    string   `toml:"listen"`     // [host]:port to accept connections on
	Capable   bool     `toml:"capable"`    // this node may hold init
	Classes   []string `toml:"classes"`    // for onclass
	MaxVoters int      `toml:"max_voters"` // 1, 3, 5 or 7
	LogLevel  string   `toml:"log_level"`  // debug, info, warn, error
	LogFormat string   `toml:"log_format"` // text or LogJSON
	Rack      string   `toml:"rack"`       // what it may fail together with; "" is not known
	JoinFile  string   `toml:"join_file"`  // token and addresses, used while the node has no certificate
	StateDir  string   `toml:"state_dir"`  // certificates and the log of the consensus
	HooksDir  string   `toml:"hooks_dir"`  // holds nodeup.d and nodedown.d
	Tunnel    bool     `toml:"tunnel"`     // what kernels send to each other goes through WireGuard
	Root      string   `toml:"root"`       // RootLocal, RootNFS, or that and where it is: see RootServers

	LocalFiles []string `toml:"local_files"` // of the shared root, that each node has for itself

	Interconnect []string    `toml:"interconnect"` // see Interconnects
	Interfaces   []Interface `toml:"interface"`    // none: another program has configured the network
	Machine      Machine     `toml:"machine"`
	Netboot      Netboot     `toml:"netboot"`
	Time         Time        `toml:"time"`
	CVIP         CVIP        `toml:"cvip"`
	Devices      Devices     `toml:"devices"`
	Web          Web         `toml:"web"`
	Storage      []Storage   `toml:"storage"`
}

// Default is the configuration of a node without a file.
func Default() Config {
	return Config{
		Profile:   "lan",
		Listen:    ":" + strconv.Itoa(Port),
		Capable:   true,
		MaxVoters: 7,
		LogLevel:  "info",
		LogFormat: "text",
		JoinFile:  "/etc/ssi/join",
		StateDir:  "/var/lib/ssi",
		HooksDir:  "/etc/ssi",
		Root:      RootLocal,
		Tunnel:    true,
		Machine:   Machine{PowerButton: ButtonPowerOff},
		Netboot:   defaultNetboot(),
		Time:      Time{Serve: true},
		CVIP:      CVIP{Forwarding: ForwardDirect},
		Devices:   Devices{Context: ContextOrigin},
	}
}

// Profiles lists the timing profiles.
func Profiles() []string { return []string{"fast", "lan", "wan"} }

// Error is a mistake in a file.
type Error struct {
	File      string
	Line, Col int // from 1; 0 when the mistake has no place
	Text      string
}

func (e *Error) Error() string {
	if e.Line == 0 {
		return e.File + ": " + e.Text
	}
	return fmt.Sprintf("%s:%d:%d: %s", e.File, e.Line, e.Col, e.Text)
}

// Load reads the file; a missing one gives the defaults.
func Load(path string) (Config, error) {
	text, err := ReadText(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Config{}, err
	}
	return Parse(path, text)
}

// ReadText reads a configuration file and decodes it with Text.
func ReadText(path string) (string, error) {
	b, err := readFile(path, MaxFile)
	if err != nil {
		return "", err
	}
	return Text(path, b)
}

// readFile reads a file of at most limit bytes.
func readFile(path string, limit int64) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > limit {
		return nil, &Error{File: path, Text: fmt.Sprintf("not a regular file of at most %d bytes", limit)}
	}
	return os.ReadFile(path)
}

// Parse reads a configuration; file is its name for messages.
func Parse(file, text string) (Config, error) {
	var raw map[string]any
	if _, err := toml.Decode(text, &raw); err != nil {
		return Config{}, syntaxError(file, text, err)
	}
	if wrong := kinds(reflect.TypeFor[Config](), raw, ""); len(wrong) > 0 {
		return Config{}, first(file, text, wrong)
	}
	c := Default()
	if _, err := toml.Decode(text, &c); err != nil {
		return Config{}, &Error{File: file, Text: strings.ReplaceAll(err.Error(), "\n", " ")}
	}
	c.normalize()
	if path, err := c.check(); err != nil {
		return Config{}, ErrorAt(file, text, path, err)
	}
	return c, nil
}

// ErrorAt returns err with the position in text of a setting, such as "web.cert".
func ErrorAt(file, text, path string, err error) *Error {
	return first(file, text, []mistake{{path, fmt.Sprintf("%s: %v", plain(path), err)}})
}

// first is the mistake that stands first in the text.
func first(file, text string, wrong []mistake) *Error {
	all := places(text)
	var best *Error
	for _, m := range wrong {
		p := find(all, m.path)
		if best == nil || p.line < best.Line || p.line == best.Line && p.col < best.Col {
			best = &Error{File: file, Line: p.line, Col: p.col, Text: m.text}
		}
	}
	return best
}

// check returns the path of the first setting that is out of its range, and
// what is wrong.
func (c Config) check() (path string, err error) {
	path, err = firstWrong(
		setting{"profile", CheckProfile(c.Profile)},
		setting{"name", optional(c.Name, CheckNodeName)},
		setting{"addr", optional(c.Addr, CheckAddr)},
		setting{"listen", checkListen(c.Listen)},
		setting{"classes", checkClasses(c.Classes)},
		setting{"max_voters", checkVoters(c.MaxVoters)},
		setting{"log_level", oneOf("level", c.LogLevel, "debug", "info", "warn", "error")},
		setting{"log_format", oneOf("format", c.LogFormat, "text", LogJSON)},
		setting{"rack", optional(c.Rack, checkHostname)},
		setting{"join_file", checkPath(c.JoinFile)},
		setting{"state_dir", checkPath(c.StateDir)},
		setting{"hooks_dir", checkPath(c.HooksDir)},
		setting{"root", checkRoot(c.Root)},
		setting{"local_files", checkLocalFiles(c.LocalFiles)},
	)
	for _, table := range []struct {
		name  string
		check func() (key string, err error)
	}{{"", c.checkNetwork}, {"machine", c.Machine.check}, {"netboot", c.Netboot.check}, {"time", c.Time.check},
		{"cvip", c.CVIP.Check}, {"devices", c.Devices.check}, {"web", c.Web.Check}, {"", c.checkStorage}} {
		if err == nil {
			path, err = table.check()
			path = join(table.name, path)
		}
	}
	return path, err
}

// setting is one that was checked: what is wrong with it, or nil.
type setting struct {
	key string
	err error
}

func firstWrong(all ...setting) (key string, err error) {
	if i := slices.IndexFunc(all, func(s setting) bool { return s.err != nil }); i >= 0 {
		return all[i].key, all[i].err
	}
	return "", nil
}

func optional(s string, check func(string) error) error {
	if s == "" {
		return nil
	}
	return check(s)
}

// CheckProfile refuses what is no timing profile.
func CheckProfile(name string) error {
	return oneOf("profile", name, Profiles()...)
}

// oneOf refuses a word that is not among those of its kind.
func oneOf(kind, word string, all ...string) error {
	if !slices.Contains(all, word) {
		return fmt.Errorf("%q is not a valid %s; the %ss are: %s", word, kind, kind, strings.Join(all, ", "))
	}
	return nil
}

// CheckName accepts one lower-case label of a host name.
func CheckName(name string) error {
	if !regexp.MustCompile(`^[a-z0-9]([a-z0-9-]*[a-z0-9])?$`).MatchString(name) || len(name) > MaxName {
		return fmt.Errorf("%q: a name must be at most %d characters from a-z, 0-9 and -, "+
			"and must not start or end with -", name, MaxName)
	}
	return checkAddressable(name)
}

// checkAddressable refuses a name that could not be told from what onnode takes: a number or
// "best".
func checkAddressable(name string) error {
	if strings.Trim(name, "0123456789") == "" || name == "best" {
		return fmt.Errorf("%q cannot be a name: it has a special meaning for onnode", name)
	}
	return nil
}

// CheckNodeName refuses what a node cannot be named when it joins: host names are
// allowed, because machines bring theirs.
func CheckNodeName(name string) error {
	if err := checkHostname(name); err != nil {
		return err
	}
	return checkAddressable(name)
}

// NameLabel returns a node name without capitals and dots, as release e6d5524d requires for network boot.
func NameLabel(name string) string { return strings.ReplaceAll(strings.ToLower(name), ".", "-") }

func checkClasses(classes []string) error {
	if len(classes) > MaxClasses {
		return fmt.Errorf("%d classes; at most %d are allowed", len(classes), MaxClasses)
	}
	for _, class := range classes {
		if err := CheckName(class); err != nil {
			return err
		}
		if len(class) > MaxClass {
			return fmt.Errorf("%q is longer than %d characters", class, MaxClass)
		}
	}
	return nil
}

func checkVoters(n int) error {
	if n < 1 || n > 7 || n%2 == 0 {
		return fmt.Errorf("%d: must be 1, 3, 5 or 7", n)
	}
	return nil
}

func checkPath(path string) error {
	if clean := filepath.Clean(path); filepath.IsAbs(path) && path == clean+"/" {
		return fmt.Errorf("%q must not end with /; write %q", path, clean)
	}
	if !filepath.IsAbs(path) || filepath.Clean(path) != path {
		return fmt.Errorf("%q: an absolute path without . and .. is needed", path)
	}
	return nil
}

func checkLocalFiles(paths []string) error {
	if len(paths) > MaxLocalFiles {
		return fmt.Errorf("%d paths; at most %d are allowed, and mklocalfile takes any number", len(paths),
			MaxLocalFiles)
	}
	for _, path := range paths {
		dir := strings.TrimSuffix(path, "/")
		if slices.Contains([]string{"", "/bin", "/etc", "/lib", "/sbin", "/usr", "/var", "/var/lib"}, dir) {
			return fmt.Errorf("%q: nodes cannot run with an empty copy of this directory; "+
				"list paths inside it instead", path)
		}
		if err := checkPath(dir); err != nil {
			return err
		}
	}
	return nil
}
