import release from "../RELEASE?raw";

document.body.append(`Release ${release}`);
