package admin

import (
	"context"
	"errors"
	"net/http"
	"strconv"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/standby"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

func describeStandbys(source *standby.Supplier) (list []adminapi.ClusterStandby) {
	for _, r := range source.ListStandbys() {
		s := adminapi.ClusterStandby{Name: r.Name, Up: r.IsUp, DiskFull: r.IsFull, SupportedLevel: int(r.Supports)}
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
	mux.handle("POST "+prefix+"backup", adminauth.Admin, func(w http.ResponseWriter, r *http.Request) {
		isPartial, _ := strconv.ParseBool(r.URL.Query().Get("partial"))
		o.sendBackup(w, r, isPartial)
	})
	mux.handle("/", adminauth.Anyone, func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusConflict, &adminapi.Failure{Message: o.Ready().Error(), Code: "standby"})
	})
}
