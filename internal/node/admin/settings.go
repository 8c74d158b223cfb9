package admin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
)

// Setting holds the values of one setting on the nodes.
type Setting struct {
	Key     string            `json:"key"`
	Values  map[string]string `json:"values" doc:"Value in effect, by node name. Secrets are masked. A node that does not have the setting is omitted."`
	Differs bool              `json:"differs" doc:"Whether the value differs between nodes. Differences in masked secrets are also detected."`
	Changed bool              `json:"changed" doc:"Whether the value differs from the default on any node."`
	Default string            `json:"default,omitempty" doc:"Default value. Only set if the value is changed."`
	PerNode bool              `json:"per_node" doc:"Whether the setting is expected to differ between nodes. Examples are names, addresses and file locations."`
}

// Settings lists the settings in effect.
type Settings struct {
	Nodes   []string  `json:"nodes" doc:"Nodes that responded."`
	Items   []Setting `json:"items"`
	Missing []string  `json:"missing,omitempty" doc:"Cluster nodes that did not respond."`
}

func (nc *NodeComponents) localSettings(context.Context, *struct{}) (*[]config.Setting, error) {
	return new(nc.Settings()), nil
}

// digestSharedSettings returns a digest of the settings that all nodes should have in common.
func digestSharedSettings(all []config.Setting) string {
	h := sha256.New()
	for _, s := range all {
		if !config.IsPerNode(s.Key) {
			_, _ = h.Write([]byte(s.Digest))
		}
	}
	return hex.EncodeToString(h.Sum(nil))
}

func (a *api) listSettings(ctx context.Context, in *struct {
	NodeParam
	Differing bool `query:"differing" doc:"Whether to list only the settings that differ between nodes."`
}) (out Settings, err error) {
	all, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Settings", node: in.Node}, &struct{}{}, a.localSettings)
	out = Settings{Items: []Setting{}, Missing: missing}
	index, digests := map[string]int{}, map[string]string{}
	for _, r := range all {
		out.Nodes = append(out.Nodes, r.node)
		for _, s := range *r.value {
			if _, known := index[s.Key]; !known {
				index[s.Key], digests[s.Key] = len(out.Items), s.Digest
				out.Items = append(out.Items, Setting{Key: s.Key, Values: map[string]string{}, PerNode: config.IsPerNode(s.Key)})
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
