// Package records has the messages that discovery gossips about endpoints, nodes and services, generated from
// records.proto. Package discovery checks whether their contents are valid.
package records

//go:generate go build -o protoc-gen-go google.golang.org/protobuf/cmd/protoc-gen-go
//go:generate protoc --plugin=protoc-gen-go -I ../.. --go_out=../.. --go_opt=paths=source_relative discovery/records/records.proto
//go:generate rm protoc-gen-go
