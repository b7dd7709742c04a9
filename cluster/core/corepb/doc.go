// Package corepb defines the wire and log formats of package core: the protobuf schema and the code generated from
// it. It must never contain logic.
package corepb
