package adminapi

import (
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
)

// ConfigCheck is the result of validating cluster settings on one node.
type ConfigCheck struct {
	Error  string
	Excess int            // queued messages of sessions beyond the new limits
	Config *config.Config `json:"-"` // the node's settings after the change
}

// ConfigStatus describes the settings of one node.
type ConfigStatus struct {
	Node            string            `json:"node"`
	Version         uint64            `json:"version" doc:"Version of the cluster settings that is in effect."`
	RestartRequired []string          `json:"restart_required,omitempty" doc:"Changed settings that keep their old value until the node restarts."`
	Unapplied       []string          `json:"unapplied,omitempty" doc:"Cluster settings that were edited in the node's own configuration, and are not in effect."`
	Invalid         string            `json:"invalid,omitempty" doc:"Errors in those settings."`
	ReloadError     string            `json:"reload_error,omitempty" doc:"Reason why the last reload has failed."`
	Unavailable     map[string]string `json:"unavailable,omitempty" doc:"Features that lack a secret or file on this node, each with the error."`
	Error           string            `json:"error,omitempty" doc:"Reason why the current version is not in effect."`

	Settings []config.Setting `json:"-"`
}

// ConfigChange is a request to change the cluster settings. At most one of Settings, Own and
// Rollback replaces them all. Unset, Set and Lists apply afterwards.
type ConfigChange struct {
	Version      *uint64             `json:"version,omitempty" doc:"Version that the change is based on. The request fails if that is not the current one."`
	Settings     map[string]any      `json:"settings,omitzero" doc:"All cluster settings, by key. An entry, such as quotas.NAME, has the value {}. A masked secret keeps its current value."`
	Own          bool                `json:"own,omitempty" doc:"Whether to take all cluster settings from the configuration of the node that receives the request."`
	Rollback     *uint64             `json:"rollback,omitempty" doc:"Earlier version whose settings to restore."`
	Unset        []string            `json:"unset,omitempty" doc:"Keys of settings to reset to their defaults, or of entries to remove."`
	Set          map[string]string   `json:"set,omitempty" doc:"Values by key, in the syntax of the flag --set."`
	Lists        map[string][]string `json:"lists,omitempty" doc:"Items of list settings by key. They may contain commas. A masked secret keeps its current value."`
	Users        *string             `json:"users,omitempty" doc:"Content of the file that access.users names. Required if that name changes."`
	Rules        *string             `json:"rules,omitempty" doc:"Content of the file that access.rules names. Required if that name changes."`
	RunWithout   []string            `json:"run_without,omitempty" doc:"Protections that 'settings' or 'own' omits on purpose, as in node.run_without. With 'own', the node's list also counts."`
	DryRun       bool                `json:"dry_run,omitempty" doc:"Whether to validate and preview the change without applying it."`
	Confirm      bool                `json:"confirm,omitempty" doc:"Whether to apply the change even if it has risks or losses."`
	ConfirmRisks bool                `json:"confirm_risks,omitempty" doc:"Whether to apply the change even if it has risks. It still fails if it has losses."`
	Comment      string              `json:"comment,omitempty" doc:"Note for the history, up to 200 bytes."`
}

// ConfigResult is the preview or the result of a ConfigChange.
type ConfigResult struct {
	Previous uint64          `json:"previous" doc:"Version that the change is based on."`
	Version  uint64          `json:"version" doc:"Current version. It equals 'previous' unless the change was applied."`
	Changes  []config.Change `json:"changes"`
	Losses   []string        `json:"losses,omitempty" doc:"Messages that the change deletes, and the loss of the caller's own access. The change needs 'confirm' then."`
	Risks    []string        `json:"risks,omitempty" doc:"Parts of the change that are not known to be harmless, such as any change to an access setting. The change needs 'confirm_risks' or 'confirm' then."`
	Warnings []string        `json:"warnings,omitempty" doc:"Notes that need no confirmation, such as on literal secrets."`
	Nodes    []ConfigStatus  `json:"nodes,omitempty" doc:"State of each node after the change."`
	Missing  []string        `json:"missing,omitempty" doc:"Cluster nodes that did not respond. They apply the change when they catch up."`
}

// ConfigVersion is an entry in the history of the cluster settings.
type ConfigVersion struct {
	Version uint64          `json:"version"`
	Time    string          `json:"time" format:"date-time"`
	Author  string          `json:"author"`
	Comment string          `json:"comment,omitempty"`
	Changes []config.Change `json:"changes" doc:"Changes since the previous version. Empty if that one is no longer kept."`
}

// ConfigExport holds one version of the cluster settings.
type ConfigExport struct {
	Version   uint64 `json:"version"`
	Text      string `json:"text" doc:"The settings as YAML, with the password file and the ACL rules. Secrets are masked unless they are references."`
	HasHashes bool   `json:"has_password_hashes" doc:"Whether the text contains password hashes."`
}

// ConfirmHint ends the message of a Failure with the code "unconfirmed".
const ConfirmHint = "; confirm it to apply it"

// Confirmation is what the author of a change has confirmed.
type Confirmation int

// Each Confirmation includes the previous ones.
const (
	ConfirmsNothing Confirmation = iota
	ConfirmsRisks                // see ConfigResult.Risks
	ConfirmsAll                  // also ConfigResult.Losses
)

// Unconfirmed describes what the change still needs a confirmation for, or returns "".
func (r *ConfigResult) Unconfirmed(given Confirmation) string {
	const maxRisks = 5
	var parts []string
	if given < ConfirmsAll {
		parts = slices.Clone(r.Losses)
	}
	if given < ConfirmsRisks {
		parts = append(parts, r.Risks[:min(len(r.Risks), maxRisks)]...)
		if more := len(r.Risks) - maxRisks; more > 0 {
			parts = append(parts, fmt.Sprintf("changes %d more settings", more))
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return "the change " + strings.Join(parts, ", and ")
}

// ImportParams holds the query parameters of an import from Mosquitto.
type ImportParams struct {
	DryRun          bool     `query:"dry_run" doc:"Whether to check and count without importing."`
	SkipInvalid     bool     `query:"skip_invalid" doc:"Whether to import the valid items if there are invalid ones. By default, nothing is imported then."`
	TrustPublishers bool     `query:"trust_publishers" doc:"Whether to import retained messages without their publishers, so that ACL rules do not withhold them."`
	KeepUsernames   bool     `query:"keep_usernames" doc:"Whether to accept the usernames that Mosquitto 2.0.11 may have copied from another session."`
	Tenant          string   `query:"tenant" doc:"Tenant that receives the retained messages and sessions of its clients. Must not be empty."`
	AssumeTenant    bool     `query:"assume_tenant" doc:"Whether to also import the items of clients whose tenant is unknown, or that have none."`
	MountPoint      string   `query:"mount_point" doc:"Mosquitto's mount_point for the tenant, or - if it had none. Only topics with this prefix are imported, without the prefix."`
	Anonymous       []string `query:"anonymous,explode" doc:"Client ID whose session gets no owner. A final * matches any suffix. Repeatable."`
}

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
