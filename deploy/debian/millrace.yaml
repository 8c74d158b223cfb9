# Millrace configuration. Run `millrace config print --defaults` to list all settings, and
# `systemctl reload millrace` to apply changes.
#
# By default, only local clients can connect. To accept remote clients, create a user:
# `sudo -u millrace millrace user add NAME -c /etc/millrace/millrace.yaml`.
node:
  data_dir: /var/lib/millrace
