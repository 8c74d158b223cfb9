package admin

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"reflect"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/node/migration"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/mosquittodb"
)

const (
	// importTimeout limits the upload of a file, and each of the two passes over it.
	importTimeout = 30 * time.Minute
	// importRounds is how often, a second apart, the nodes are asked for the remaining shards.
	importRounds = 20
	// importChunk is the number of bytes of the file in one RPC response.
	importChunk = 4 << 20
)

func (a *api) registerImportEndpoints() {
	registerStream(a, endpoint{
		request: "POST " + prefix + "mosquitto-import", role: adminauth.Admin, accepts: "application/octet-stream", returns: reflect.TypeFor[migration.ImportReport](), timeout: noTimeout,
		summary: "Import the retained messages and persistent sessions of a mosquitto.db, without replacing existing ones",
	}, "application/json", func(w http.ResponseWriter, r *http.Request, in *adminapi.ImportParams) {
		control := http.NewResponseController(w)
		_ = control.SetWriteDeadline(time.Time{}) // an error means that there is no deadline
		report, err := a.importMosquitto(r, control, in)
		if err != nil {
			writeFailure(w, a.toFailure(r.Context(), err))
			return
		}
		_ = encode(w, report)
	})
}

func (a *api) importMosquitto(r *http.Request, control *http.ResponseController, in *adminapi.ImportParams) (*migration.ImportReport, error) {
	ctx, im := r.Context(), a.Importer
	task := migration.Task{
		Tenant: tenant.ID(in.Tenant), AssumeTenant: in.AssumeTenant, MountPoint: in.MountPoint,
		Anonymous: in.Anonymous, KeepUsernames: in.KeepUsernames, TrustPublishers: in.TrustPublishers,
	}
	if err := task.Tenant.Check(); err != nil && r.URL.Query().Has("tenant") {
		return nil, Invalid("parameter tenant: %v", err)
	}
	if in.Tenant == "" && in.MountPoint != "" && in.MountPoint != migration.NoMountPoint {
		return nil, Invalid("parameter mount_point: the topics of a mount point need a tenant; name it with --tenant")
	}
	if r.ContentLength < 0 {
		return nil, Invalid("the request needs a Content-Length header")
	} else if err := a.checkImportSize(r.ContentLength); err != nil {
		return nil, &adminapi.Failure{Message: err.Error(), Code: "too_large", Status: http.StatusRequestEntityTooLarge}
	}
	if !im.Upload.CompareAndSwap(nil, new(migration.Upload)) {
		return nil, Conflict(errors.New("another import is in progress on this node; wait until it ends"))
	}
	defer im.Upload.Store(nil)
	upload := &migration.Upload{ID: rand.Text(), Data: make([]byte, r.ContentLength)}
	_ = control.SetReadDeadline(time.Now().Add(importTimeout))
	if _, err := io.ReadFull(r.Body, upload.Data); err != nil {
		return nil, Invalid("nothing was imported, because the upload failed: %v", err)
	}
	_ = control.SetReadDeadline(time.Time{})
	db, err := migration.Read(upload.Data)
	if err != nil {
		return nil, Invalid("nothing was imported: %v", err)
	}
	im.Upload.Store(upload)
	report, err := a.runImport(ctx, db, upload, task)
	switch {
	case err != nil:
		return nil, Conflict(fmt.Errorf("nothing was imported: %w", err))
	case len(report.Problems) > 0 && !in.SkipInvalid:
		return nil, &adminapi.Failure{
			Message: "nothing was imported, because the file has invalid items; fix the problems, or use --skip-invalid to import the rest",
			Code:    "conflict", Done: report, Status: http.StatusConflict,
		}
	case in.DryRun:
		return report, nil
	}
	task.Store = true
	report, err = a.runImport(ctx, db, upload, task)
	callerFromContext(ctx).addAuditField("retained", report.Retained.Imported)
	callerFromContext(ctx).addAuditField("sessions", report.Sessions.Imported)
	if err != nil {
		return nil, &adminapi.Failure{Message: fmt.Sprintf("the import is incomplete: %v; repeat it to add the rest", err), Code: "unavailable", Done: report, Status: http.StatusServiceUnavailable}
	}
	return report, nil
}

func (nc *NodeComponents) checkImportSize(size int64) error {
	if limit := nc.Importer.MaxFileSize(); size > limit {
		return fmt.Errorf("the file has %d bytes, but the node accepts %d: an eighth of node.memory_limit, and less than 2 GiB", size, limit)
	}
	return nil
}

// importRPCRequest asks a node to run its part of an import, on a file that it reads from the node
// From.
type importRPCRequest struct {
	migration.Task
	From   uint64
	FileID string
	Size   int64
}

type importRPCResponse struct {
	Report *migration.ImportReport
	Shards uint64 // bit mask of the shards that the node has handled
	Error  string
}

// runImport makes one pass over the file. The retained messages come first, so that the imported
// sessions do not receive them as new messages. Then each node handles its session shards. Shards
// that move meanwhile are handled in a later round.
func (nc *NodeComponents) runImport(ctx context.Context, db *mosquittodb.Database, upload *migration.Upload, task migration.Task) (*migration.ImportReport, error) {
	first := task
	first.Retained = true
	total, _, err := nc.Importer.Run(ctx, db, first)
	if err != nil {
		return total, err
	}
	q := &importRPCRequest{Task: task, FileID: upload.ID, Size: int64(len(upload.Data))}
	q.Shards = math.MaxUint64
	if nc.Member != nil {
		q.From = nc.Member.ID().Node
	}
	local := func(ctx context.Context, q *importRPCRequest) (*importRPCResponse, error) {
		return nc.runImportTask(ctx, db, q.Task), nil
	}
	for round := 1; ; round++ {
		responses, _, err := callNodes(ctx, nc, peerCall{method: "Import", timeout: importTimeout}, q, local)
		for _, r := range responses {
			if r.value.Error != "" {
				err = fmt.Errorf("node %s: %s", r.node, r.value.Error)
			} else {
				q.Shards &^= r.value.Shards
			}
			if r.value.Error == "" || task.Store {
				total.Add(r.value.Report)
			}
		}
		switch {
		case err != nil && (!task.Store || nc.Member == nil || round == importRounds):
			return total, err
		case q.Shards == 0:
			return total, nil
		case round == importRounds || !clock.Sleep(ctx, time.Second):
			return total, errors.New(`some session shards have no owner that responds; check "millrace cluster status"`)
		}
	}
}

func (nc *NodeComponents) runImportTask(ctx context.Context, db *mosquittodb.Database, task migration.Task) *importRPCResponse {
	report, shards, err := nc.Importer.Run(ctx, db, task)
	if err != nil {
		return &importRPCResponse{Report: report, Error: err.Error()}
	}
	return &importRPCResponse{Report: report, Shards: shards}
}

func (nc *NodeComponents) handleImportRPC(ctx context.Context, q *importRPCRequest) (*importRPCResponse, error) {
	if q.Store && q.Shards&nc.Broker.Shards.ServedShards() == 0 {
		return &importRPCResponse{Report: new(migration.ImportReport)}, nil
	}
	db, err := nc.fetchImportFile(ctx, q)
	if err != nil {
		return &importRPCResponse{Report: new(migration.ImportReport), Error: err.Error()}, nil
	}
	return nc.runImportTask(ctx, db, q.Task), nil
}

// importFileRPCRequest requests up to importChunk bytes of an upload.
type importFileRPCRequest struct {
	FileID string
	Offset int
}

var errImportEnded = errors.New("the import has ended")

// fetchImportFile reads the file from the coordinating node. Requests between nodes are too small
// to carry it.
func (nc *NodeComponents) fetchImportFile(ctx context.Context, q *importRPCRequest) (*mosquittodb.Database, error) {
	if err := nc.checkImportSize(q.Size); err != nil {
		return nil, err
	}
	nodes := nc.Member.Nodes()
	from := slices.IndexFunc(nodes, func(n catalog.Node) bool { return n.Number == q.From })
	if from < 0 || q.From == nc.Member.ID().Node {
		return nil, errImportEnded
	}
	data := make([]byte, 0, q.Size)
	for int64(len(data)) < q.Size {
		chunk, err := membership.Call[[]byte](ctx, nc.Member, &nodes[from], "ImportFile", &importFileRPCRequest{q.FileID, len(data)}, nil)
		if err != nil {
			return nil, err
		}
		data = append(data, *chunk...)
	}
	return migration.Read(data)
}

func (nc *NodeComponents) handleImportFileRPC(_ context.Context, q *importFileRPCRequest) (*[]byte, error) {
	upload := nc.Importer.Upload.Load()
	if upload == nil || upload.ID != q.FileID || q.Offset < 0 || q.Offset >= len(upload.Data) {
		return nil, errImportEnded
	}
	rest := upload.Data[q.Offset:]
	return new(rest[:min(len(rest), importChunk)]), nil
}
