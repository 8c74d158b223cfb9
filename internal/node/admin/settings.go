package admin

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
)

// Setting holds the values of one setting on the nodes.
type Setting struct {
	Key      string            `json:"key"`
	Values   map[string]string `json:"values" doc:"Value in effect, by node name. Secrets are masked. A node that does not have the setting is omitted."`
	Items    []string          `json:"items,omitempty" doc:"Items of a list on the first node that has the setting. Secrets are masked."`
	Differs  bool              `json:"differs" doc:"Whether the value differs between nodes. Differences in masked secrets are also detected."`
	Changed  bool              `json:"changed" doc:"Whether the value differs from the default on any node."`
	Default  string            `json:"default,omitempty" doc:"Default value. Only set if the value is changed."`
	Scope    string            `json:"scope" enum:"cluster,node"`
	ReadOnly bool              `json:"read_only" doc:"Whether only a node's own configuration can change the setting."`
}

// Settings lists the settings in effect.
type Settings struct {
	Version uint64         `json:"version" doc:"Current version of the cluster settings."`
	Nodes   []string       `json:"nodes" doc:"Nodes that responded."`
	Status  []ConfigStatus `json:"status" doc:"State of each of those nodes."`
	Items   []Setting      `json:"items"`
	Missing []string       `json:"missing,omitempty" doc:"Cluster nodes that did not respond."`
}

// nodeSettings is one node's part of Settings.
type nodeSettings struct {
	Status   ConfigStatus
	Settings []config.Setting
}

func (nc *NodeComponents) localSettings(context.Context, *struct{}) (*nodeSettings, error) {
	status := nc.Config.Status()
	return &nodeSettings{*status, status.Settings}, nil
}

func (a *api) listSettings(ctx context.Context, in *struct {
	NodeParam
	Differing bool `query:"differing" doc:"Whether to list only the settings that differ between nodes."`
}) (out Settings, err error) {
	all, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Settings", node: in.Node}, &struct{}{}, a.localSettings)
	current := a.Config.Read()
	out = Settings{Version: current.Version.Number, Items: []Setting{}, Missing: missing}
	index, digests := map[string]int{}, map[string]string{}
	for _, r := range all {
		out.Nodes, out.Status = append(out.Nodes, r.node), append(out.Status, r.value.Status)
		for _, s := range r.value.Settings {
			if _, known := index[s.Key]; !known {
				index[s.Key], digests[s.Key] = len(out.Items), s.Digest
				out.Items = append(out.Items, Setting{Key: s.Key, Values: map[string]string{}, Items: s.Items, Scope: s.Scope, ReadOnly: s.Scope == "node" || current.IsFromFile(s.Key)})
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
	out.Items = slices.DeleteFunc(out.Items, func(s Setting) bool { return in.Differing && !s.Differs })
	return out, err
}
