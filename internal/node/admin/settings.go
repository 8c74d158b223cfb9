package admin

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// nodeSettings is one node's part of Settings.
type nodeSettings struct {
	Status   adminapi.ConfigStatus
	Settings []config.Setting
}

func (nc *NodeComponents) localSettings(context.Context, *struct{}) (*nodeSettings, error) {
	status := nc.Config.Status()
	return &nodeSettings{*status, status.Settings}, nil
}

func (a *api) listSettings(ctx context.Context, in *struct {
	adminapi.NodeParam
	Differing bool `query:"differing" doc:"Whether to list only the settings that differ between nodes."`
}) (out adminapi.Settings, err error) {
	all, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Settings", node: in.Node}, &struct{}{}, a.localSettings)
	current := a.Config.Read()
	out = adminapi.Settings{Version: current.Version.Number, Items: []adminapi.Setting{}, Missing: missing}
	index, digests := map[string]int{}, map[string]string{}
	for _, r := range all {
		out.Nodes, out.Status = append(out.Nodes, r.node), append(out.Status, r.value.Status)
		for _, s := range r.value.Settings {
			if _, known := index[s.Key]; !known {
				index[s.Key], digests[s.Key] = len(out.Items), s.Digest
				out.Items = append(out.Items, adminapi.Setting{Key: s.Key, Values: map[string]string{}, Items: s.Items, Scope: s.Scope, ReadOnly: s.Scope == "node" || current.IsFromFile(s.Key)})
			}
			item := &out.Items[index[s.Key]]
			item.Values[r.node], item.Differs = s.Value, item.Differs || s.Digest != digests[s.Key]
			if s.Changed {
				item.Changed, item.Default = true, s.Default
			}
		}
	}
	for i := range out.Items {
		out.Items[i].Differs = out.Items[i].Differs || len(out.Items[i].Values) < len(all)
	}
	out.Items = slices.DeleteFunc(out.Items, func(s adminapi.Setting) bool { return in.Differing && !s.Differs })
	return out, err
}
