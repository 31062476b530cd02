// SPDX-License-Identifier: Apache-2.0

package provision

// LocalDataDir is where "hactl up" keeps the cluster's data. It is never among the files of a host,
// not even of one named "data".
const LocalDataDir = "data/cluster"
