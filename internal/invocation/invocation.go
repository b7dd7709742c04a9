// Package invocation builds the request with which a process starts a command on a node: the parameters of
// api.ExecRun. It examines the process's streams, terminal, working directory, limits and securebits.
//
// Package early uses it before the rest of the program is initialised. It must therefore never import a package that
// depends on time, unicode or reflect, such as os, strings, fmt or the other packages of ssi. That is why it writes
// JSON itself and makes its own system calls.
//
// The package has no goroutines and no state.
package invocation

import (
	"encoding/base64"
	"path"
	"strconv"
	"syscall"
)

// Bits of api.ExecRequest.Files.
const (
	NoStdin     = 1 << 0
	SplitStderr = 1 << 1 // only with a terminal: stderr is not that terminal
	JoinStderr  = 1 << 1 // only without a terminal: stderr is the same file as stdout; older nodes ignore it
	Background  = 1 << 2 // only with a terminal: the caller is in the background
	AsSurrogate = 1 << 3 // only to the caller's node: the command should take the caller's identity
)

// TokenSize is the length of a session token in bytes.
const TokenSize = 16

// Command describes a command. The fields of api.ExecRequest and rexec.Options with the same names explain the rest.
type Command struct {
	Node      int
	Argv, Env []string
	Path      string
	Dir       string // empty for this process's working directory
	Umask     int
	Wait      bool
	Surrogate bool
	NoInput   bool
	Streams   [3]int // the descriptors of the standard streams; -1 for those that are not files
	Terminal  bool   // give the command a terminal like this process's
	Small     *Complaint
}

// Complaint is api.Complaint.
type Complaint struct{ Name, NoProgram, NoDirectory string }

// ComplaintOf returns the Complaint of the ssi command name for a program that it runs.
func ComplaintOf(name string, argv []string) Complaint {
	c := Complaint{Name: name, NoDirectory: "; use -C DIR to choose another directory"}
	if len(argv) != 1 {
		return c
	}
	for _, char := range argv[0] {
		switch char {
		case ' ', '\t', '\n', '|', '&', ';', '<', '>', '$', '*':
			c.NoProgram = "; to run a shell command line, use sh -c '…'"
		}
	}
	return c
}

// Sent is a request that was sent to the node daemon, and whose reply has not been read.
type Sent struct {
	Socket int      // the descriptor of the connection
	Params []byte   // the result of Command.Params
	Args   []string // the command line, with the number of the node in place of its name
}

// Params returns an api.ExecRequest with a new token, as JSON.
func (c *Command) Params() ([]byte, error) {
	dir, err := c.Dir, error(nil)
	if dir == "" {
		if dir, err = workingDir(); err != nil {
			return nil, &opError{"working directory", err}
		}
	}
	token := make([]byte, TokenSize)
	if err := getRandom(token); err != nil {
		return nil, &opError{"random bytes", err}
	}
	argv, env := joinNUL(c.Argv), joinNUL(c.Env)
	o := append(make(object, 0, 1024+base64.StdEncoding.EncodedLen(len(argv)+len(env))), '{')
	o.number("node", uint64(c.Node))
	o.bytes("argv", argv)
	o.bytes("path", []byte(c.Path))
	o.bytes("env", env)
	o.bytes("dir", []byte(dir))
	o.bytes("token", token)
	o.number("umask", uint64(c.Umask))
	o.number("securebits", uint64(securebits()))
	o.flag("wait", c.Wait)
	files := uint64(0)
	if c.NoInput || IsNull(c.Streams[0]) {
		files |= NoStdin
	}
	if c.Surrogate {
		files |= AsSurrogate
	}
	bits, hasTerminal := uint64(0), false
	if c.Terminal {
		bits, hasTerminal = o.terminal(c.Streams)
	}
	if !hasTerminal && sameOutput(c.Streams[1], c.Streams[2]) {
		bits |= JoinStderr
	}
	o.number("files", files|bits)
	if s := c.Small; s != nil {
		o.number("file_limit", restoreFileLimit())
		o.begin("small")
		o.text("name", s.Name)
		o.text("no_program", s.NoProgram)
		o.text("no_directory", s.NoDirectory)
		o.end()
	}
	o.end()
	return o, nil
}

// opError is an error and the operation that caused it.
type opError struct {
	op  string
	err error
}

func (e *opError) Error() string { return e.op + ": " + e.err.Error() }

func (e *opError) Unwrap() error { return e.err }

// IsNull reports whether a descriptor refers to /dev/null.
func IsNull(fd int) bool {
	const null = 1<<8 | 3 // makedev(3)
	var st syscall.Stat_t
	return syscall.Fstat(fd, &st) == nil && st.Mode&syscall.S_IFMT == syscall.S_IFCHR && st.Rdev == null
}

// sameOutput reports whether it makes no difference to which of two descriptors a program writes.
func sameOutput(a, b int) bool {
	var stA, stB syscall.Stat_t
	return sameDescription(a, b) || appends(a) && appends(b) &&
		syscall.Fstat(a, &stA) == nil && syscall.Fstat(b, &stB) == nil && sameInode(&stA, &stB)
}

func sameInode(a, b *syscall.Stat_t) bool { return a.Dev == b.Dev && a.Ino == b.Ino }

// restoreFileLimit restores the soft RLIMIT_NOFILE with which this process started, and returns 0. If that limit is
// too low for this program, it returns the limit instead. Package syscall raises the limit and hides the old value,
// but restores it before the first execve(2), even if that fails.
func restoreFileLimit() uint64 {
	const enough = 64
	var raised, inherited syscall.Rlimit
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &raised) // these two cannot fail
	_ = syscall.Exec("", nil, nil)
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &inherited)
	if inherited == raised || inherited.Cur >= enough {
		return 0
	}
	_ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &raised) // it is below the hard limit
	return inherited.Cur
}

// AbsoluteDir returns an absolute path for the directory that chdir(2) would enter, or "" for "". Only a leading ".."
// is resolved here, because any other may follow a symbolic link on the command's node.
func AbsoluteDir(dir string) (string, error) {
	if dir == "" || dir[0] == '/' {
		return dir, nil
	}
	base, err := syscall.Getwd() // it has no symbolic links
	if err != nil {
		return "", &opError{"working directory", err}
	}
	for dir != "" {
		end := 0
		for end < len(dir) && dir[end] != '/' {
			end++
		}
		if first := dir[:end]; first != "" && first != "." && first != ".." {
			return path.Join(base, first) + dir[end:], nil
		}
		base, dir = path.Join(base, dir[:end]), dir[min(end+1, len(dir)):]
	}
	return base, nil
}

// workingDir is like os.Getwd: it prefers the name in PWD. It needs no permission.
func workingDir() (string, error) {
	var here, named syscall.Stat_t
	if dir, _ := syscall.Getenv("PWD"); dir != "" && dir[0] == '/' &&
		syscall.Stat(".", &here) == nil && syscall.Stat(dir, &named) == nil && sameInode(&here, &named) {
		return dir, nil
	}
	return syscall.Getwd()
}

func joinNUL(list []string) []byte {
	size := len(list)
	for _, s := range list {
		size += len(s)
	}
	b := make([]byte, 0, size)
	for _, s := range list {
		b = append(append(b, s...), 0)
	}
	return b
}

// object is an unfinished JSON object. Keys need no escapes.
type object []byte

func (o *object) key(key string) {
	if (*o)[len(*o)-1] != '{' {
		*o = append(*o, ',')
	}
	*o = append(append(append(*o, '"'), key...), '"', ':')
}

func (o *object) begin(key string) { o.key(key); *o = append(*o, '{') }

func (o *object) end() { *o = append(*o, '}') }

func (o *object) number(key string, n uint64) { o.key(key); *o = strconv.AppendUint(*o, n, 10) }

func (o *object) flag(key string, is bool) { o.key(key); *o = strconv.AppendBool(*o, is) }

func (o *object) bytes(key string, b []byte) {
	o.key(key)
	*o = append(base64.StdEncoding.AppendEncode(append(*o, '"'), b), '"')
}

func (o *object) text(key, s string) { o.key(key); *o = AppendString(*o, s) }

// AppendString appends s as a JSON string (RFC 8259, section 7).
func AppendString(b []byte, s string) []byte {
	const hex = "0123456789abcdef"
	b = append(b, '"')
	for _, c := range []byte(s) {
		if c < ' ' || c == '"' || c == '\\' {
			b = append(b, '\\', 'u', '0', '0', hex[c>>4], hex[c&0xf])
		} else {
			b = append(b, c)
		}
	}
	return append(b, '"')
}
