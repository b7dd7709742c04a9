package protocol

import (
	"encoding/binary"
	"strings"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
)

// Failure reports why a command could not be run, or why its result is unknown.
type Failure struct {
	Status int // exit status as in a shell: 126, 127 or 255
	Err    *errno.Error
}

func (f *Failure) Error() string { return f.Err.Error() }

func (f *Failure) Unwrap() error { return f.Err }

// Frame encodes f as a KindError frame: status, kind (1 byte each), node (2 bytes) and text.
func (f *Failure) Frame() []byte {
	text := f.Err.Text
	if text == "" {
		text = f.Err.Kind.String()
	}
	b := []byte{byte(f.Status), byte(f.Err.Kind)}
	b = binary.BigEndian.AppendUint16(b, uint16(f.Err.Node))
	return Frame(KindError, append(b, text[:min(len(text), maxText)]...)...)
}

// Failf returns a Failure with status 255.
func Failf(k errno.Kind, node id.Node, format string, args ...any) *Failure {
	return &Failure{Status: 255, Err: errno.New(k, "", node, format, args...)}
}

// maxText is the longest text of an error frame in bytes.
const maxText = 4096

// DecodeFailure decodes the payload of a KindError frame.
func DecodeFailure(b []byte) (*Failure, error) {
	if len(b) < 4 || len(b) > 4+maxText {
		return nil, resume.ErrFrame
	}
	text := strings.Map(func(r rune) rune { // control characters must not reach a terminal
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, string(b[4:]))
	e := &errno.Error{Kind: errno.Kind(b[1]), Node: id.Node(binary.BigEndian.Uint16(b[2:])),
		Text: explainRemoteError(text)}
	return &Failure{Status: int(b[0]), Err: e}, nil
}

// explainRemoteError rewrites another node's error for the user. A node that cannot confine processes rejects a
// confined proc.Spec as an unknown version.
func explainRemoteError(text string) string {
	if strings.HasSuffix(text, proc.NotConfined) {
		return "this node runs an older ssi that cannot confine the command like its caller; " +
			"upgrade it, or run without no_new_privs and with all capabilities"
	}
	return text
}
