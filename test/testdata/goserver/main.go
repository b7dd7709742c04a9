// Goserver is an HTTP server with Go's default settings. It answers with its PID and the client's address.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
)

func main() {
	log.Fatal(http.ListenAndServe(":8080", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, os.Getpid(), r.RemoteAddr)
	})))
}
