package admin

import (
	"context"
	"errors"
	"net/http"
	"strconv"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/standby"
)

// ClusterStandby describes a standby as seen by the responding node.
type ClusterStandby struct {
	Name string `json:"name"`
	Up   bool   `json:"up" doc:"Whether the standby has contacted the responding node in the last ten seconds."`
	// Lag is nil while the responding node knows no recovery point.
	Lag      *float64 `json:"lag_seconds,omitempty" doc:"Age of the recovery point, before which the standby has everything that was acknowledged. Omitted while the responding node knows none."`
	DiskFull bool     `json:"disk_full,omitempty"`
	// SupportedLevel is the highest feature level that the standby's version supports.
	SupportedLevel int `json:"supported_feature_level"`
}

func describeStandbys(source *standby.Supplier) (list []ClusterStandby) {
	for _, r := range source.ListStandbys() {
		s := ClusterStandby{Name: r.Name, Up: r.IsUp, DiskFull: r.IsFull, SupportedLevel: int(r.Supports)}
		if r.HasPoint {
			s.Lag = new(float64(r.Lag.Milliseconds()) / 1000)
		}
		list = append(list, s)
	}
	return list
}

func (a *api) removeStandby(ctx context.Context, in *struct {
	Name string `path:"standby" doc:"Name of the standby."`
}) error {
	if a.Member == nil {
		return errNotClustered
	}
	err := a.Replicas.Change(ctx, &catalog.Change{Standby: &catalog.SetStandby{Standby: catalog.Standby{Name: in.Name}, IsRemoved: true}})
	if errors.Is(err, catalog.ErrNoNode) {
		return NotFound("no such standby")
	}
	return err
}

// registerStandbyRoutes registers the API of a standby itself.
func registerStandbyRoutes(o *Options, mux *router) {
	mux.handle("POST "+prefix+"backup", Admin, func(w http.ResponseWriter, r *http.Request) {
		isPartial, _ := strconv.ParseBool(r.URL.Query().Get("partial"))
		o.sendBackup(w, r, isPartial)
	})
	mux.handle("/", Anyone, func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusConflict, &Failure{Message: o.Ready().Error(), Code: "standby"})
	})
}
