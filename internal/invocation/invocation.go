// Package invocation builds the request with which a process starts a command on a node: the parameters of
// api.ExecRun. It examines the process's streams, terminal, working directory, limits and securebits.
//
// Package early uses it before the rest of the program is initialised. It must therefore never import a package that
// depends on unicode or reflect, such as strings, fmt, encoding/json or the other packages of ssi. That is why it
// writes JSON itself and makes its own system calls.
//
// The package has no goroutines and no state.
package invocation

import (
	"encoding/base64"
	"os"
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
	Streams   [3]*os.File // the standard streams; nil for those that are not files
	Terminal  bool        // give the command a terminal like this process's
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
	Socket int    // the descriptor of the connection
	Params []byte // the result of Command.Params
}

// Params returns an api.ExecRequest with a new token, as JSON. The error is an *os.SyscallError.
func (c *Command) Params() ([]byte, error) {
	dir, err := c.Dir, error(nil)
	if dir == "" {
		if dir, err = workingDir(); err != nil {
			return nil, os.NewSyscallError("working directory", err)
		}
	}
	token := make([]byte, TokenSize)
	if err := getRandom(token); err != nil {
		return nil, os.NewSyscallError("random bytes", err)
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

// IsNull reports whether f is /dev/null. f may be nil.
func IsNull(f *os.File) bool {
	const null = 1<<8 | 3 // makedev(3)
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return false
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && st.Rdev == null
}

// sameOutput reports whether it makes no difference to which of two files a program writes. They may be nil.
func sameOutput(a, b *os.File) (same bool) {
	rawA, errA := a.SyscallConn()
	rawB, errB := b.SyscallConn()
	if errA != nil || errB != nil {
		return false
	}
	_ = rawA.Control(func(fdA uintptr) { // a closed file is not the same as any other
		_ = rawB.Control(func(fdB uintptr) {
			same = sameDescription(fdA, fdB) || appends(fdA) && appends(fdB) && sameInode(a, b)
		})
	})
	return same
}

func sameInode(a, b *os.File) bool {
	infoA, errA := a.Stat()
	infoB, errB := b.Stat()
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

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

// workingDir prefers the name in PWD, and needs no permission.
func workingDir() (string, error) {
	if dir, err := os.Getwd(); err == nil {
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
