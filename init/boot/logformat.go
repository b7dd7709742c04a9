package boot

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// jsonMark is there while logs are in JSON. So it holds for PID 1, which reads no configuration, and for roles that
// run already.
const jsonMark = keeper.RunDir + "/log-json"

// SetLogJSON says whether all roles of this node log in JSON from now on.
func SetLogJSON(on bool) error {
	if on {
		return os.WriteFile(jsonMark, nil, 0o644)
	}
	return os.RemoveAll(jsonMark)
}

// NewLogHandler writes lines as SetLogJSON has said.
func NewLogHandler(w io.Writer, o slog.HandlerOptions) slog.Handler {
	return formats{slog.NewTextHandler(w, &o), slog.NewJSONHandler(w, &o)}
}

type formats struct {
	slog.Handler // of text
	json         slog.Handler
}

func (f formats) Handle(ctx context.Context, r slog.Record) error {
	if unix.Access(jsonMark, unix.F_OK) == nil {
		return f.json.Handle(ctx, r)
	}
	return f.Handler.Handle(ctx, r)
}

func (f formats) WithAttrs(attrs []slog.Attr) slog.Handler {
	return formats{f.Handler.WithAttrs(attrs), f.json.WithAttrs(attrs)}
}

func (f formats) WithGroup(name string) slog.Handler {
	return formats{f.Handler.WithGroup(name), f.json.WithGroup(name)}
}

// shortenJSON cuts the texts in a line of JSON until it has at most limit bytes. Other lines stay as they are.
func shortenJSON(line string, limit int) string {
	var fields map[string]any
	if len(line) <= limit || json.Unmarshal([]byte(line), &fields) != nil {
		return line
	}
	const least = 16
	for each := limit; len(line) > limit && each >= least; each = each * 3 / 4 {
		for key, value := range fields {
			if text, is := value.(string); is {
				fields[key] = shorten(text, each)
			}
		}
		b, _ := json.Marshal(fields) // it was JSON
		line = string(b)
	}
	return line
}
