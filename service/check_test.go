package service

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestNetworkChecks(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); r.URL.Path == "/hang" {
			<-r.Context().Done()
		} else if r.URL.Path != "/" || password != "secret" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer server.Close()
	address := server.Listener.Addr().String()
	_, port, _ := strings.Cut(address, ":")
	site := "http://user:secret@" + address
	for check, healthy := range map[Check]bool{
		{Target: "tcp:" + port}: true, {Target: "tcp:" + address}: true, {Target: "tcp:127.0.0.2:" + port}: false,
		{Target: "tcp:*:" + port}: true, {Target: "tcp: " + port}: true, {Target: "tcp://" + address}: true,
		{Target: site}: true, {Target: site + "/?secret"}: true, {Target: site + "/down?secret"}: false,
		{Target: site + "/hang?secret", Interval: 50 * time.Millisecond}: false,
	} {
		err := check.run(t.Context(), nil, "x")
		if !check.valid() || (err == nil) != healthy || err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", check.Target, err)
		}
	}
}

func TestInvalidChecks(t *testing.T) {
	for _, line := range []string{"Check=tcp:", "Check=tcp:db", "Check=tcp:70000", "Check=http://", "Check=a\nb",
		"Check=tcp:10.0.0.500:80", "Check=tcp:a b:80", "CheckInterval=soon", "CheckInterval=1ms"} {
		key, value, _ := strings.Cut(line, "=")
		if _, err := new(Check).set(key, value); err == nil {
			t.Errorf("%q is accepted", line)
		}
	}
}
