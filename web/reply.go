package web

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/klauspost/compress/gzip"

	"ssi/internal/errno"
)

const typeJSON = "application/json"

// body is that of a response, also in gzip.
type body struct{ plain, packed []byte }

// packer makes them, one at a time.
type packer struct{ z *gzip.Writer }

func (p *packer) pack(plain []byte) body {
	if p.z == nil {
		p.z, _ = gzip.NewWriterLevel(nil, gzip.BestSpeed) // that is a level
	}
	var b bytes.Buffer
	p.z.Reset(&b)
	_, _ = p.z.Write(plain) // into memory
	_ = p.z.Close()
	return body{plain, b.Bytes()}
}

func (b body) send(w http.ResponseWriter, r *http.Request, kind string) {
	text := b.plain
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
		text = b.packed
	}
	w.Header().Set("Content-Type", kind)
	w.Header().Set("Content-Length", strconv.Itoa(len(text)))
	_, _ = w.Write(text) // the viewer has gone
}

// failure is why something was not done, for people.
type failure struct {
	Error string `json:"error"`
}

// reason is an error without the name of the call.
func reason(err error) string {
	if e, is := errors.AsType[*errno.Error](err); is && e.Text != "" {
		return e.Text
	}
	return err.Error()
}

func encode(v any) []byte {
	b, _ := json.Marshal(v) // plain data
	return b
}

func reply(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", typeJSON)
	w.WriteHeader(status)
	_, _ = w.Write(encode(v)) // the viewer has gone
}
