// SPDX-License-Identifier: Apache-2.0

package advice

// PhrasePairs is for the test that looks for them in the messages.
var PhrasePairs = phrasePairs

// IrregularKeys is for the test that compares them with the table of settings.
var IrregularKeys = irregularKeys
