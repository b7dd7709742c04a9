package tftp

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
)

const (
	// MaxRequest is how many bytes a request has: RFC 2347 says 512.
	MaxRequest = 512
	// MaxName is how many bytes the name of a file has.
	MaxName = 255
)

// The operations of a packet that starts a transfer, or refuses it (RFC 1350).
const (
	opRead  = 1
	opWrite = 2
	opError = 5
)

// The error codes (RFC 1350).
const (
	codeUndefined = 0
	codeNotFound  = 1
	codeAccess    = 2
	codeIllegal   = 4
)

// errNoRequest is the cause when a packet is not worth an answer.
var errNoRequest = errors.New("not a request")

// refusal is an error that the client is told.
type refusal struct {
	code uint16
	text string
}

func (r refusal) Error() string { return r.text }

// packet encodes the refusal.
func (r refusal) packet() []byte {
	b := binary.BigEndian.AppendUint16([]byte{0, opError}, r.code)
	return append(append(b, r.text...), 0)
}

// parse finds the name in what came to the port of requests. The error is a refusal,
// or errNoRequest for what gets no answer.
func parse(b []byte) (name string, err error) {
	if len(b) < 4 || len(b) > MaxRequest {
		return "", errNoRequest
	}
	switch binary.BigEndian.Uint16(b) {
	case opRead:
	case opWrite:
		return "", refusal{codeAccess, "this server is read only"}
	default:
		return "", errNoRequest
	}
	fields := bytes.SplitN(b[2:], []byte{0}, 3)
	if len(fields) < 3 {
		return "", refusal{codeIllegal, "the request is truncated"}
	}
	switch name = string(fields[0]); {
	case name == "" || len(name) > MaxName:
		return name, refusal{codeNotFound, fmt.Sprintf("a name must have 1 to %d bytes", MaxName)}
	case !strings.EqualFold(string(fields[1]), "octet"):
		return name, refusal{codeIllegal, "only the mode octet (binary) is served"}
	}
	return name, nil
}
