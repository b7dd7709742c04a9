// Package clusterpb is the protobuf schema for the ICS calls of package cluster. It contains only generated code.
package clusterpb
