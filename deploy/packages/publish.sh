#!/usr/bin/env bash
# Pushes the images in DIRECTORY as the multi-architecture image REPOSITORY:VERSION, and a chart that names this image
# as REPOSITORY/charts/mmapd. The chart is also left in DIRECTORY. Log in with Buildah and Helm first.
set -euo pipefail
[ $# = 3 ] || { echo "usage: $0 DIRECTORY REPOSITORY VERSION" >&2; exit 2; }
# GitHub allows capitals in names, but registries do not.
files=$1 repository=${2,,} version=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cp -r "$(dirname "$0")/../helm/mmapd" "$work/chart"
grep -qxF "appVersion: $version" "$work/chart/Chart.yaml" || { echo "the chart's version is not $version" >&2; exit 1; }
sed -i "s|^  repository: mmapd\$|  repository: $repository|" "$work/chart/values.yaml"
helm package "$work/chart" --destination "$work"
chart=$files/mmapd-chart-$version.tgz
mv "$work/mmapd-$version.tgz" "$chart"

manifest() { buildah --root "$work/root" --runroot "$work/run" --storage-driver vfs manifest "$@"; }
manifest create localhost/mmapd
for image in "$files/mmapd-$version"-linux-*.oci.tar; do manifest add localhost/mmapd "oci-archive:$image"; done
manifest push --all localhost/mmapd "docker://$repository:$version"
helm push "$chart" "oci://$repository/charts"
