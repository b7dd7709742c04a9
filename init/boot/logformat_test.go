package boot

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestLongLinesStayJSON(t *testing.T) {
	line := shortenJSON(`{"msg":"panic","pid":70000,"stack":"`+strings.Repeat(`ä\n`, maxKmsg)+`"}`, maxKmsg)
	if len(line) > maxKmsg || !json.Valid([]byte(line)) || !strings.HasPrefix(line, `{"msg":"panic","pid":70000,"stack":"ä\n`) {
		t.Errorf("%d bytes: %s", len(line), line)
	}
}
