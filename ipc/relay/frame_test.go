package relay

import (
	"bytes"
	"errors"
	"io"
	"testing"
)

// Whatever comes, frames are taken as they were sent, and only the end between two is io.EOF.
func FuzzFrames(f *testing.F) {
	f.Add(append(appendHeader(nil, frameData, 2), "ab"...))
	f.Add(append(appendHeader(nil, frameData, smallSize+1), make([]byte, smallSize+1)...))
	f.Add(appendHeader(nil, frameData, 1))
	f.Add(appendHeader(nil, frameData, maxDatagram+1))
	f.Add([]byte{frameEnd, 0})
	var pool buffers
	f.Fuzz(func(t *testing.T, sent []byte) {
		var again []byte
		for in := newFrames(bytes.NewReader(sent), &pool); ; {
			kind, body, err := in.next()
			if err != nil {
				if whole := len(again) == len(sent); !bytes.HasPrefix(sent, again) || errors.Is(err, io.EOF) != whole {
					t.Fatalf("%v after %x of %x", err, again, sent)
				}
				return
			}
			again = append(appendHeader(again, kind, len(body)), body...)
		}
	})
}
