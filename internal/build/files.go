package build

import (
	"io"

	"github.com/moby/buildkit/solver/pb"

	"github.com/ovnd/ovnd/internal/build/worker"
)

// checkFiles accepts what the Dockerfile frontend writes: actions of which each continues the previous one.
func checkFiles(op *pb.FileOp, inputs int) error {
	for i, a := range op.Actions {
		continues := a.Input == int64(inputs+i-1) || i == 0 && a.Input < int64(inputs)
		if !continues || a.SecondaryInput >= int64(inputs) {
			return refuse("ovnd supports only the file operations that Dockerfiles use")
		}
	}
	if len(op.Actions) == 0 {
		return refuse("a file operation has no action")
	}
	return nil
}

// files executes a COPY, ADD or WORKDIR.
func (j *Job) files(o *operation, op *pb.FileOp) (snapshot, error) {
	base, err := j.inStore(o.input(op.Actions[0].Input))
	if err != nil {
		return snapshot{}, err
	}
	key := []any{"files", base.diffs(), op}
	for _, a := range op.Actions {
		if c := a.GetCopy(); c != nil {
			sum, err := j.sum(o.input(a.SecondaryInput), worker.SelectorOf(c))
			if err != nil {
				return snapshot{}, err
			}
			key = append(key, sum.Digest)
		}
	}
	return j.cached(o, base, keyOf(key...), func(layer io.Writer) error {
		tree, err := j.treeOf(base)
		if err != nil {
			return err
		}
		req := &worker.Files{Base: tree.Layers, Inputs: make([]worker.Tree, len(o.inputs))}
		for i, in := range o.inputs {
			if req.Inputs[i], err = j.treeOf(in); err != nil {
				return err
			}
		}
		if req.Op, err = op.MarshalVT(); err != nil {
			return err
		}
		return j.work(worker.Request{Files: req}, layer)
	})
}

// inStore turns a context into a layer, if a stage begins with it.
func (j *Job) inStore(s snapshot) (snapshot, error) {
	s, err := s.local()
	if err != nil || s.dir == "" {
		return s, err
	}
	all := &pb.FileActionCopy{Src: "/", Dest: "/", DirCopyContents: true, Mode: -1, Timestamp: -1}
	o := &operation{inputs: []snapshot{s}, vertex: j.newVertex("", "[internal] store a context as a layer", nil)}
	stored, err := j.files(o, &pb.FileOp{Actions: []*pb.FileAction{{Input: -1, Action: &pb.FileAction_Copy{Copy: all}}}})
	return stored, o.vertex.end(err)
}
