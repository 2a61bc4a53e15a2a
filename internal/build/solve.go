package build

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/moby/buildkit/solver/errdefs"
	"github.com/moby/buildkit/solver/pb"
	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"
)

// A graph is a parsed definition.
type graph struct {
	def  *pb.Definition
	ops  map[digest.Digest]*pb.Op
	head *pb.Input // nil: scratch
}

// newGraph parses a definition. It refuses the operations that ovnd lacks, before any step has run.
func newGraph(def *pb.Definition) (*graph, error) {
	g := &graph{def: def, ops: make(map[digest.Digest]*pb.Op)}
	for _, raw := range def.GetDef() {
		op, id := new(pb.Op), digest.FromBytes(raw)
		if err := op.UnmarshalVT(raw); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(op.Inputs, func(in *pb.Input) bool { return g.ops[digest.Digest(in.Digest)] == nil }) {
			return nil, errors.New("an operation of the build comes before its inputs")
		}
		if err := cmp.Or(checkOp(op), checkCapabilities(def.Metadata[id.String()])); err != nil {
			return nil, g.locate(err, id)
		}
		g.ops[id] = op
		if op.Op == nil && len(op.Inputs) == 1 {
			g.head = op.Inputs[0]
		}
	}
	return g, nil
}

func checkOp(op *pb.Op) error {
	switch o := op.Op.(type) {
	case nil, *pb.Op_Merge:
		return nil
	case *pb.Op_Source:
		return checkSource(o.Source)
	case *pb.Op_File:
		return checkFiles(o.File, len(op.Inputs))
	case *pb.Op_Exec:
		return checkRun(o.Exec, op.Platform, len(op.Inputs))
	}
	return refuse("unsupported build operation %s", strings.TrimPrefix(fmt.Sprintf("%T", op.Op), "*pb.Op_"))
}

// locate adds the lines of an operation in its Dockerfile to an error.
func (g *graph) locate(err error, id digest.Digest) error {
	source := g.def.GetSource()
	for _, l := range source.GetLocations()[id.String()].GetLocations() {
		if err != nil && l.SourceIndex >= 0 && int(l.SourceIndex) < len(source.Infos) {
			err = errdefs.WithSource(err, &errdefs.Source{Info: source.Infos[l.SourceIndex], Ranges: l.Ranges})
		}
	}
	return err
}

// An operation is an operation of a graph whose inputs are ready.
type operation struct {
	*pb.Op
	inputs  []snapshot
	meta    *pb.OpMetadata
	vertex  *vertex
	noCache bool
}

// input returns an input by its index; scratch for a negative one.
func (o *operation) input(index int64) snapshot {
	if index < 0 {
		return snapshot{}
	}
	return o.inputs[index]
}

// A result is the future result of an operation.
type result struct {
	done chan struct{}
	snapshot
	err error
}

// solve returns the files of an input. Each operation runs once in a job, and goes on if ctx ends.
func (j *Job) solve(ctx context.Context, g *graph, in *pb.Input) (snapshot, error) {
	if in == nil {
		return snapshot{}, nil
	}
	if in.Index != 0 {
		return snapshot{}, refuse("ovnd keeps only the changes that a step makes to its root")
	}
	r, err := j.resultOf(g, digest.Digest(in.Digest))
	if err != nil {
		return snapshot{}, err
	}
	select {
	case <-r.done:
		return r.snapshot, r.err
	case <-ctx.Done():
		return snapshot{}, context.Cause(ctx)
	}
}

// resultOf starts an operation, unless that has happened.
func (j *Job) resultOf(g *graph, id digest.Digest) (*result, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.ctx.Err() != nil {
		return nil, context.Cause(j.ctx)
	}
	if r := j.results[id]; r != nil {
		return r, nil
	}
	r := &result{done: make(chan struct{})}
	j.results[id] = r
	j.running.Go(func() {
		defer close(r.done)
		r.snapshot, r.err = j.execute(g, id)
	})
	return r, nil
}

// execute solves the inputs of an operation side by side, and then executes it.
func (j *Job) execute(g *graph, id digest.Digest) (s snapshot, err error) {
	op, meta := g.ops[id], g.def.Metadata[id.String()]
	o := &operation{Op: op, inputs: make([]snapshot, len(op.Inputs)), meta: meta, noCache: meta.GetIgnoreCache()}
	group, ctx := errgroup.WithContext(j.ctx)
	for i, in := range op.Inputs {
		group.Go(func() (err error) {
			o.inputs[i], err = j.solve(ctx, g, in)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return s, err
	}
	name := cmp.Or(meta.GetDescription()["llb.customname"], op.GetSource().GetIdentifier(), "[internal] prepare files")
	o.vertex = j.newVertex(id, name, meta.GetProgressGroup())
	if s, err = j.perform(o); errors.Is(err, errNeedsFiles) {
		for i := range o.inputs {
			if o.inputs[i], err = o.inputs[i].local(); err != nil {
				return s, err
			}
		}
		s, err = j.perform(o)
	}
	return s, g.locate(o.vertex.end(err), id)
}

func (j *Job) perform(o *operation) (s snapshot, err error) {
	switch kind := o.Op.Op.(type) {
	case *pb.Op_Source:
		o.vertex.start()
		s, err = j.source(o, kind.Source)
	case *pb.Op_File:
		s, err = j.files(o, kind.File)
	case *pb.Op_Exec:
		s, err = j.run(o, kind.Exec)
	case *pb.Op_Merge:
		s, err = j.merge(o)
	}
	return s, err
}

// merge stacks the layers of all inputs, for COPY --link.
func (j *Job) merge(o *operation) (merged snapshot, err error) {
	for _, in := range o.inputs {
		if in, err = j.inStore(in); err != nil {
			return merged, err
		}
		merged.layers = append(merged.layers, in.layers...)
	}
	return merged, nil
}
