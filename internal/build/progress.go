package build

import (
	"bytes"
	"fmt"

	control "github.com/moby/buildkit/api/services/control"
	"github.com/moby/buildkit/solver/pb"
	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// A vertex is a line of a build's progress: an operation, or another task.
type vertex struct {
	report func(*control.StatusResponse)
	state  *control.Vertex
}

// newVertex returns a vertex that has not started. Without an ID it gets one from its name.
func (j *Job) newVertex(id digest.Digest, name string, group *pb.ProgressGroup) *vertex {
	if id == "" {
		id = digest.FromString(name)
	}
	return &vertex{j.client.Report, &control.Vertex{Digest: id.String(), Name: name, ProgressGroup: group}}
}

func (v *vertex) send() {
	v.report(&control.StatusResponse{Vertexes: []*control.Vertex{v.state.CloneVT()}})
}

func (v *vertex) start() *vertex {
	v.state.Started = timestamppb.Now()
	v.send()
	return v
}

// end reports the result, and returns err.
func (v *vertex) end(err error) error {
	v.state.Completed = timestamppb.Now()
	if v.state.Started == nil {
		v.state.Started = v.state.Completed
	}
	if err != nil {
		v.state.Error = err.Error()
	}
	v.send()
	return err
}

// status reports a part of the vertex's work that is done.
func (v *vertex) status(size int64, format string, args ...any) {
	now := timestamppb.Now()
	v.report(&control.StatusResponse{Statuses: []*control.VertexStatus{{
		ID: fmt.Sprintf(format, args...), Vertex: v.state.Digest, Current: size, Timestamp: now, Started: v.state.Started, Completed: now,
	}}})
}

// The streams of a vertex's output.
const (
	Stdout = 1
	Stderr = 2
)

// A logWriter reports the output of a step.
type logWriter struct {
	vertex *vertex
	stream int64
}

func (w logWriter) Write(b []byte) (int, error) {
	w.vertex.report(&control.StatusResponse{Logs: []*control.VertexLog{{
		Vertex: w.vertex.state.Digest, Timestamp: timestamppb.Now(), Stream: w.stream, Msg: bytes.Clone(b),
	}}})
	return len(b), nil
}

// Warn shows a warning to the client.
func (j *Job) Warn(text string) {
	v := j.newVertex("", "WARNING: "+text, nil)
	_ = v.end(nil) // it returns its argument
}
