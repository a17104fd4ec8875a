"""Writes three versions of a synthetic model to the current directory, in safetensors format.

The model has 16 tensors of normally distributed float32 weights, 32 MiB in total. Fine-tuning adds
1% noise to each weight of the last two tensors (model-partial) or of all tensors (model-full).
"""

import json
import random
from array import array

TENSORS, WEIGHTS = 16, 1 << 19
SIZE = 4 * WEIGHTS

rng = random.Random(1)
base = [array("f", (rng.gauss(0, 0.02) for _ in range(WEIGHTS))) for _ in range(TENSORS)]
tuned = [array("f", (weight + rng.gauss(0, 0.0002) for weight in tensor)) for tensor in base]
header = json.dumps({
    f"layers.{i}.weight": {"dtype": "F32", "shape": [WEIGHTS], "data_offsets": [i * SIZE, (i + 1) * SIZE]}
    for i in range(TENSORS)
}).encode()
for name, tensors in [("base", base), ("partial", base[:-2] + tuned[-2:]), ("full", tuned)]:
    with open(f"model-{name}.raw", "wb") as file:
        file.writelines([len(header).to_bytes(8, "little"), header, *tensors])
