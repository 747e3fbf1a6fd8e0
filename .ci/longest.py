"""Print the longest modules, classes and functions of txserf with their lines."""

import ast
from pathlib import Path

sizes: dict[str, list[tuple[int, str]]] = {"modules": [], "classes": [], "functions": []}
for path in Path("txserf").rglob("*.py"):
    text = path.read_text()
    sizes["modules"].append((text.count("\n"), str(path)))
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.ClassDef):
            kind = "classes"
        elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            kind = "functions"
        else:
            continue
        lines = node.end_lineno - node.lineno + 1
        sizes[kind].append((lines, f"{path}: {node.name}"))

for kind, entries in sizes.items():
    print(f"{kind}:")
    for lines, name in sorted(entries, reverse=True)[:5]:
        print(f"{lines:6} {name}")
