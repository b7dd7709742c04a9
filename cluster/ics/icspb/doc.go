// Package icspb is the transport's protobuf schema, which encodes the error of a failed call. It must contain only
// this comment and the code generated from error.proto.
package icspb
